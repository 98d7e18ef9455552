//! The digest of a plan, by which a commit says what its operator has reviewed.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use crate::membership::facts::first_bits;
use crate::ring::{Change, Plan, StagedChange};

/// Identifies the staged changes of a plan. Its version doesn't, since that only follows the present ring's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanDigest(u32);

impl PlanDigest {
    pub fn of(plan: &Plan) -> Self {
        let mut hash = blake3::Hasher::new();
        for Change { node, change } in &plan.changes {
            hash.update(format!("{node} {}\n", text(change)).as_bytes());
        }
        Self(first_bits(&hash) as u32)
    }
}

/// The change as text. Nodes of different versions compare its hash.
fn text(change: &StagedChange) -> String {
    match change {
        StagedChange::Join { name, zone, weight } => {
            format!("join {name:?} {zone:?} {}", weight.get())
        }
        StagedChange::Leave => "leave".to_owned(),
        StagedChange::RemoveDead => "remove-dead".to_owned(),
        StagedChange::ReplaceBy(new) => format!("replace {new}"),
        StagedChange::Weight(weight) => format!("weight {}", weight.get()),
        StagedChange::Zone(zone) => format!("zone {zone:?}"),
        StagedChange::Replicas(replicas) => format!("replicas {replicas}"),
        StagedChange::Rebalance(_) => "rebalance".to_owned(),
    }
}

impl fmt::Display for PlanDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for PlanDigest {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u32::from_str_radix(text, 16).map(Self)
    }
}
