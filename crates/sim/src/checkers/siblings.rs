//! Siblings are truly concurrent: a get never returns a version twice, or together with one that superseded
//! it, so siblings never outnumber concurrent writes. A last-write-wins object has only one version.

use stator_core::object::ConflictRule;

use super::format_writes;
use crate::history::{KeyHistory, ReadResult};

pub(super) fn check(key: &KeyHistory) -> Vec<String> {
    key.reads.iter().filter_map(|read| false_siblings(key, read)).collect()
}

fn false_siblings(key: &KeyHistory, read: &ReadResult) -> Option<String> {
    let get = read.call.0;
    if key.rule == ConflictRule::LastWriteWins {
        let count = read.versions.len();
        return (count > 1).then(|| {
            format!("the get #{get} returned {count} versions of a last-write-wins object")
        });
    }
    let writes: Vec<usize> = read.writes().collect();
    for (position, &write) in writes.iter().enumerate() {
        if writes[..position].contains(&write) {
            let name = format_writes(key, [write]);
            return Some(format!("the get #{get} returned {name} twice"));
        }
        let successor =
            writes.iter().find(|&&other| key.writes[other].must_supersede.contains(write));
        if let Some(&other) = successor {
            return Some(format!(
                "the get #{get} returned {} beside {}, which superseded it",
                format_writes(key, [write]),
                format_writes(key, [other]),
            ));
        }
    }
    None
}
