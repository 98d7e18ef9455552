//! Probe responses, which show that a peer is alive and report its clock and witnessed mark.

use crate::identity::BootNumber;
use crate::protocol::mark::Mark;
use crate::time::Instant;

/// A time on another process's monotonic clock. The default sorts before any real time.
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
    /// The responding shard.
    pub shard: u8,
    /// The responding node's shard count.
    pub shards: u8,
    /// When the response was sent.
    pub time: ProcessTime,
    /// The highest mark that this shard has seen from the requester's other runs (rule 19, lost data).
    pub witnessed: Mark,
}
