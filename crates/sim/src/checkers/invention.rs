//! Nothing is invented: every version that a get returns matches exactly one write to that key, in full, and
//! has the dot minted for that write. Each client call is minted at most once.

use super::format_writes;
use crate::history::{KeyHistory, Origin};

pub(super) fn check(key: &KeyHistory) -> Vec<String> {
    let mut violations = Vec::new();
    for read in &key.reads {
        for version in &read.versions {
            if let Origin::Invalid(reason) = &version.origin {
                violations.push(format!(
                    "the get #{} returned a value that was never written: {reason}",
                    read.call.0
                ));
            }
        }
    }
    for (index, write) in key.writes.iter().enumerate() {
        if write.mints.len() > 1 {
            let dots: Vec<_> = write.mints.iter().map(|mint| mint.dot).collect();
            let name = format_writes(key, [index]);
            violations.push(format!("the write {name} was minted {} times: {dots:?}", dots.len()));
        }
    }
    violations
}
