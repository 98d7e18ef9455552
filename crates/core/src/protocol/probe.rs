//! Probe responses, which show that a peer is alive and report its clock and witnessed mark.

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
    /// Converts to an instant on the clock of process `boot`. Times from any other process are treated as
    /// past.
    pub fn to_instant(self, boot: BootNumber) -> Instant {
        if self.boot == boot { self.instant } else { Instant::default() }
    }
}

/// The response to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeResponse {
    /// The responding shard, and its node's shard count.
    pub shard: u8,
    pub shards: u8,
    /// When the response was sent.
    pub time: ProcessTime,
    /// The highest mark that this shard has seen from the requester's other runs (rule 19, lost data).
    pub witnessed: Mark,
}
