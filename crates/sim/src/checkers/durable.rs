//! When a coordinator acknowledges a write, at least `dw` disks hold it or a state that covers it, and at
//! least `w` nodes and `pw` primaries have responded. Each number is capped at the ring's replica count.
//!
//! The `acknowledged` checker would notice a premature acknowledgement only if a crash destroyed the write's
//! last copy.

use super::format_writes;
use crate::history::KeyHistory;

pub(super) fn check(key: &KeyHistory) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, write) in key.writes.iter().enumerate() {
        if let Some(acks) = write.responses_at_ack
            && acks < write.quorum.w.min(write.replicas_at_ack)
        {
            violations.push(format!(
                "the write {} was acknowledged when {acks} nodes had answered, of w={}",
                format_writes(key, [index]),
                write.quorum.w
            ));
        }
        if let Some(primaries) = write.primaries_at_ack
            && primaries < write.quorum.pw.min(write.replicas_at_ack)
        {
            violations.push(format!(
                "the write {} was acknowledged when {primaries} primaries had answered, of pw={}",
                format_writes(key, [index]),
                write.quorum.pw
            ));
        }
        let Some(disks) = write.durable_at_ack else { continue };
        if disks < write.quorum.dw.min(write.replicas_at_ack) {
            violations.push(format!(
                "the write {} was acknowledged when {disks} disks held it, of dw={}",
                format_writes(key, [index]),
                write.quorum.dw
            ));
        }
    }
    violations
}
