//! The small worlds to explore: the clients' calls and the possible faults.

use clap::ValueEnum;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};

/// The size of the worlds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Scope {
    /// Two writes, with one crash or one lost message.
    Small,
    /// Three puts and a delete, with a crash and a lost message together.
    Wide,
}

impl Scope {
    pub fn scenarios(self) -> Vec<Scenario> {
        match self {
            Self::Small => small(),
            Self::Wide => wide(),
        }
    }
}

/// A client's next step. Nodes are given by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Reads through this node.
    Get(usize),
    /// Stores a value through this node, without a context.
    BlindPut(usize),
    /// Stores a value through this node, with the context of the client's last successful get or put.
    Overwrite(usize),
    /// Deletes through this node without a context, so the coordinator reads the key first.
    Delete(usize),
}

/// How many faults may happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultBudget {
    /// The number of node crashes.
    pub crashes: u8,
    /// The number of lost frames.
    pub losses: u8,
    /// The number of timers that may fire while other events are still pending.
    pub early_timers: u8,
}

/// Whether disks report syncs truthfully.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskModel {
    /// A sync ends when everything committed before it is durable.
    #[default]
    Honest,
    /// A sync is reported as complete as soon as it starts. Stator doesn't tolerate such disks, so the
    /// checkers must find a violation.
    Lying,
}

/// One small world: three nodes, one key.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: String,
    /// One script per client. Each client makes its calls sequentially, and the clients run concurrently.
    pub scripts: Vec<Vec<Step>>,
    /// The quorum of every call.
    pub quorum: QuorumSettings,
    /// The faults that may happen.
    pub budget: FaultBudget,
    pub disks: DiskModel,
}

const CRASH: FaultBudget = FaultBudget { crashes: 1, losses: 0, early_timers: 0 };
const LOSS: FaultBudget = FaultBudget { crashes: 0, losses: 1, early_timers: 0 };

/// Strict quorums with `r` + `dw` > 3, so that the checkers know what each read must see.
fn strict(r: u8, w: u8) -> QuorumSettings {
    QuorumSettings {
        r: Some(Level::Count(r)),
        w: Some(Level::Count(w)),
        mode: Some(QuorumMode::Strict),
        ..QuorumSettings::default()
    }
}

fn small() -> Vec<Scenario> {
    use Step::{BlindPut, Get, Overwrite};
    let scripts = [
        ("two blind puts at two nodes", vec![vec![BlindPut(0)], vec![BlindPut(1)]]),
        ("two blind puts at one node", vec![vec![BlindPut(0)], vec![BlindPut(0)]]),
        ("a blind put, then another at the same node", vec![vec![BlindPut(0), BlindPut(0)]]),
        ("a put over a put, elsewhere", vec![vec![BlindPut(0), Overwrite(1)]]),
        (
            "a blind put beside a get and a put over it, elsewhere",
            vec![vec![BlindPut(0)], vec![Get(1), Overwrite(1)]],
        ),
    ];
    let mut scenarios = Vec::new();
    for (name, scripts) in scripts {
        for (fault, budget) in [("one crash", CRASH), ("one lost message", LOSS)] {
            scenarios.push(Scenario {
                name: format!("{name}; {fault}"),
                scripts: scripts.clone(),
                quorum: strict(2, 2),
                budget,
                disks: DiskModel::Honest,
            });
        }
    }
    scenarios
}

fn wide() -> Vec<Scenario> {
    use Step::{BlindPut, Delete, Get, Overwrite};
    let crash_and_loss = FaultBudget { crashes: 1, losses: 1, early_timers: 0 };
    let with_timeout = FaultBudget { early_timers: 1, ..crash_and_loss };
    let early_ack = QuorumSettings { dw: Some(Level::One), ..strict(2, 2) };
    let rows = [
        (
            "three puts at three nodes and a delete",
            vec![vec![BlindPut(0), Overwrite(1)], vec![BlindPut(2), Delete(0)]],
            (strict(2, 2), crash_and_loss),
        ),
        (
            "a put, a read and a put over it, beside a put and a delete, in doubt",
            vec![vec![BlindPut(0), Get(1), Overwrite(0)], vec![BlindPut(1), Delete(2)]],
            (strict(2, 2), with_timeout),
        ),
        (
            "puts and a delete one after another, w=3",
            vec![vec![BlindPut(0), Overwrite(1), Delete(2), BlindPut(0)]],
            (strict(1, 3), with_timeout),
        ),
        (
            "puts and a delete one after another, dw=1",
            vec![vec![BlindPut(0), BlindPut(1), Delete(0), Overwrite(2)]],
            (early_ack, crash_and_loss),
        ),
    ];
    let scenario = |(name, scripts, (quorum, budget)): (&str, _, _)| Scenario {
        name: format!("{name}; a crash and a lost message"),
        scripts,
        quorum,
        budget,
        disks: DiskModel::Honest,
    };
    rows.into_iter().map(scenario).collect()
}
