//! What a shard learns by probing a peer: that it answers, what its clock shows, and which mark it remembers.

use crate::identity::BootNumber;
use crate::protocol::mark::Mark;
use crate::time::Instant;

/// A time on the monotonic clock of another process. The default is before all times of every process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessTime {
    pub boot: BootNumber,
    pub instant: Instant,
}

impl ProcessTime {
    /// The time on the clock of the process `boot`. A time of any other process has passed.
    pub fn on_clock_of(self, boot: BootNumber) -> Instant {
        if self.boot == boot { self.instant } else { Instant::default() }
    }
}

/// The answer to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeAnswer {
    /// The shard that answers, and how many its node has.
    pub shard: u8,
    pub shards: u8,
    /// When it answered.
    pub time: ProcessTime,
    /// The highest mark that this shard has seen of the asker's other runs (rule 19, lost data).
    pub witnessed: Mark,
}
