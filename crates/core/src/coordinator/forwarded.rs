//! Deduplicates puts forwarded by other nodes, so that each is minted once (rule 2).

use std::collections::VecDeque;
use std::time::Duration;

use crate::collections::Table;
use crate::identity::NodeId;
use crate::protocol::message::RequestId;
use crate::time::Instant;

/// How long a put is tracked. The forwarding node can't resend it after this.
pub const DEDUP_WINDOW: Duration = Duration::from_secs(30);

/// Maximum number of tracked puts; further ones are refused. Allows about 35,000 puts per second and uses
/// about 60 MiB.
const MAX_TRACKED_PUTS: usize = 1 << 20;

/// The result of checking a forwarded put for duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The put is new and should be minted.
    New,
    /// The put was seen before. The forwarding node receives only one response.
    Duplicate,
    /// The table is full.
    Full,
}

/// The puts that were forwarded here in the last [`DEDUP_WINDOW`].
#[derive(Clone, Debug, Default)]
pub struct ForwardedPuts {
    puts: Table<(NodeId, RequestId), ()>,
    by_age: VecDeque<(Instant, (NodeId, RequestId))>,
}

impl ForwardedPuts {
    /// Looks up a put, and remembers it if it is new.
    pub fn admit(&mut self, now: Instant, from: NodeId, request: RequestId) -> Admission {
        let put = (from, request);
        if self.puts.contains_key(&put) {
            return Admission::Duplicate;
        }
        if self.puts.len() >= MAX_TRACKED_PUTS {
            return Admission::Full;
        }
        self.puts.insert(put, ());
        self.by_age.push_back((now, put));
        Admission::New
    }

    pub fn contains(&self, from: NodeId, request: RequestId) -> bool {
        self.puts.contains_key(&(from, request))
    }

    /// Whether exactly one put is tracked, in which case the expiry timer must be set.
    pub fn needs_timer(&self) -> bool {
        self.by_age.len() == 1
    }

    /// Removes puts older than the deduplication window. Returns the next expiry time, if any remain.
    pub fn expire(&mut self, now: Instant) -> Option<Instant> {
        while let Some(&(admitted_at, put)) = self.by_age.front() {
            if now.since(admitted_at) < DEDUP_WINDOW {
                return Some(admitted_at.after(DEDUP_WINDOW));
            }
            self.by_age.pop_front();
            self.puts.remove(&put);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_duplicates_until_expiry() {
        let mut forwarded = ForwardedPuts::default();
        let (from, start) = (NodeId::new(1), Instant::from_micros(1));
        let request = |number| RequestId::new(0, number);
        assert_eq!(forwarded.admit(start, from, request(1)), Admission::New);
        assert!(forwarded.needs_timer());
        assert_eq!(forwarded.admit(start, NodeId::new(2), request(1)), Admission::New);
        let later = start.after(DEDUP_WINDOW / 2);
        assert_eq!(forwarded.admit(later, from, request(1)), Admission::Duplicate);
        assert_eq!(forwarded.admit(later, from, request(2)), Admission::New);
        let next = forwarded.expire(start.after(DEDUP_WINDOW));
        assert_eq!(next, Some(later.after(DEDUP_WINDOW)));
        assert_eq!(forwarded.admit(later, from, request(2)), Admission::Duplicate);
        assert_eq!(forwarded.admit(later, from, request(1)), Admission::New);
    }

    #[test]
    fn full_table_refuses_until_entries_expire() {
        let mut forwarded = ForwardedPuts::default();
        let (from, start) = (NodeId::new(1), Instant::from_micros(1));
        for number in 0..MAX_TRACKED_PUTS as u64 {
            assert_eq!(forwarded.admit(start, from, RequestId::new(0, number)), Admission::New);
        }
        let extra = RequestId::new(0, u64::MAX);
        assert_eq!(forwarded.admit(start, from, extra), Admission::Full);
        assert_eq!(forwarded.admit(start, from, RequestId::new(0, 0)), Admission::Duplicate);
        assert_eq!(forwarded.expire(start.after(DEDUP_WINDOW)), None);
        assert_eq!(forwarded.admit(start, from, extra), Admission::New);
    }
}
