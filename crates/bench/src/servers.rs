//! Measures the servers' resource usage: of processes through `/proc`, and syncs through the nodes'
//! metrics.

mod metrics;
mod process;

use stator_client::Endpoint;
use stator_tool::failure::Failure;

use self::process::Process;

pub use self::process::Disk;

/// The servers to measure.
#[derive(Clone, Debug, Default)]
pub struct Servers {
    pub pids: Vec<u32>,
    /// Nodes whose metrics report syncs.
    pub nodes: Vec<Endpoint>,
}

/// The total usage of all servers so far, and their current memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Look {
    processes: Option<Process>,
    syncs: Option<u64>,
}

/// The usage between two looks.
#[derive(Clone, Debug, Default)]
pub struct Used {
    /// None if no processes were given.
    pub processes: Option<UsedByProcesses>,
    /// None if a node did not report its syncs.
    pub syncs: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct UsedByProcesses {
    /// Time spent in the processes' own code.
    pub user_micros: u64,
    /// Time that the system spent on their behalf.
    pub system_micros: u64,
    pub disk: Option<Disk>,
    /// How often their threads gave up or lost a processor.
    pub context_switches: u64,
    pub resident_before: u64,
    pub resident_after: u64,
}

impl UsedByProcesses {
    pub const fn cpu_micros(&self) -> u64 {
        self.user_micros + self.system_micros
    }
}

impl Servers {
    pub(crate) async fn look(&self) -> Result<Look, Failure> {
        let syncs = if self.nodes.is_empty() { None } else { metrics::syncs(&self.nodes).await };
        let processes = self.pids.iter().map(|&pid| Process::read(pid));
        let processes: Vec<Process> = processes.collect::<Result<_, _>>()?;
        Ok(Look { processes: processes.into_iter().reduce(Process::and), syncs })
    }
}

impl Look {
    /// The usage since an earlier look.
    pub(crate) fn since(&self, earlier: &Self) -> Used {
        let both = self.processes.as_ref().zip(earlier.processes.as_ref());
        let syncs = self.syncs.zip(earlier.syncs);
        Used {
            processes: both.map(|(after, before)| after.since(before)),
            syncs: syncs.map(|(after, before)| after.saturating_sub(before)),
        }
    }
}
