//! The digest of a plan, which ties a commit to the changes that the operator reviewed.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use crate::membership::facts::finalize_u64;
use crate::ring::{Change, Plan, StagedChange};

/// Identifies the staged changes in a plan. The plan's version is not enough, because it is always the
/// current ring version plus one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanDigest(u32);

impl PlanDigest {
    pub fn from_plan(plan: &Plan) -> Self {
        let mut hasher = blake3::Hasher::new();
        for Change { node, change } in &plan.changes {
            hasher.update(format!("{node} {}\n", canonical_text(change)).as_bytes());
        }
        Self(finalize_u64(&hasher) as u32)
    }
}

/// The text that is hashed for a change. It must be stable, because different releases compare the hash.
fn canonical_text(change: &StagedChange) -> String {
    match change {
        StagedChange::Join { name, zone, region, weight } => {
            let region = region.as_ref().map(|region| format!(" {region:?}")).unwrap_or_default();
            format!("join {name:?} {zone:?} {}{region}", weight.get())
        }
        StagedChange::Leave => "leave".to_owned(),
        StagedChange::RemoveDead => "remove-dead".to_owned(),
        StagedChange::ReplaceBy(new) => format!("replace {new}"),
        StagedChange::Weight(weight) => format!("weight {}", weight.get()),
        StagedChange::Zone(zone) => format!("zone {zone:?}"),
        StagedChange::Replicas(replicas) => format!("replicas {replicas}"),
        StagedChange::Rebalance(_) => "rebalance".to_owned(),
        StagedChange::RenameRegion(name, _) => format!("rename-region {name:?}"),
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
