//! Measures the servers' resource usage: process statistics from `/proc`, and sync counts from the nodes'
//! metrics.

mod metrics;
mod process;

use stator_client::Endpoint;
use stator_tool::failure::Failure;

use self::process::ProcessStats;

pub use self::process::DiskIo;

/// The servers to measure.
#[derive(Clone, Debug, Default)]
pub struct Servers {
    pub pids: Vec<u32>,
    /// Nodes whose metrics report syncs.
    pub nodes: Vec<Endpoint>,
}

/// The total usage of all servers so far, and their current memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageSnapshot {
    processes: Option<ProcessStats>,
    syncs: Option<u64>,
}

/// The resource usage between two snapshots.
#[derive(Clone, Debug, Default)]
pub struct ResourceUsage {
    /// `None` if no PIDs were given.
    pub processes: Option<ProcessUsage>,
    /// `None` if any node did not report its sync count.
    pub syncs: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct ProcessUsage {
    /// CPU time in user mode.
    pub user_micros: u64,
    /// CPU time in kernel mode.
    pub system_micros: u64,
    pub disk: Option<DiskIo>,
    /// Voluntary and involuntary context switches of all threads.
    pub context_switches: u64,
    pub resident_before: u64,
    pub resident_after: u64,
}

impl ProcessUsage {
    pub const fn cpu_micros(&self) -> u64 {
        self.user_micros + self.system_micros
    }
}

impl Servers {
    pub(crate) async fn snapshot(&self) -> Result<UsageSnapshot, Failure> {
        let syncs = if self.nodes.is_empty() { None } else { metrics::syncs(&self.nodes).await };
        let processes = self.pids.iter().map(|&pid| ProcessStats::read(pid));
        let processes: Vec<ProcessStats> = processes.collect::<Result<_, _>>()?;
        Ok(UsageSnapshot { processes: processes.into_iter().reduce(ProcessStats::merge), syncs })
    }
}

impl UsageSnapshot {
    /// The usage since an earlier snapshot.
    pub(crate) fn since(&self, earlier: &Self) -> ResourceUsage {
        let processes = self.processes.as_ref().zip(earlier.processes.as_ref());
        let syncs = self.syncs.zip(earlier.syncs);
        ResourceUsage {
            processes: processes.map(|(after, before)| after.since(before)),
            syncs: syncs.map(|(after, before)| after.saturating_sub(before)),
        }
    }
}
