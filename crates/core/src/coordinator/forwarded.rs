//! Remembers puts that other nodes forwarded here, so that a repeated one is not minted again
//! (rule 2, minted once).

use std::collections::VecDeque;
use std::time::Duration;

use crate::collections::Table;
use crate::identity::NodeId;
use crate::protocol::message::RequestId;
use crate::time::Instant;

/// How long a put is remembered. After this time, the node that forwarded it can't repeat it.
pub const REMEMBER_FORWARDED: Duration = Duration::from_secs(30);

/// How many puts are remembered at most. Further ones are refused. This allows about 35,000 puts a second and
/// takes about 60 MiB.
const MAX_REMEMBERED: usize = 1 << 20;

/// What to do with a forwarded put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The put is new and is to be minted.
    New,
    /// The put has come before. The node that forwarded it gets, or got, a single reply.
    Repeated,
    /// Too many puts are remembered.
    Full,
}

/// The puts that were forwarded here in the last [`REMEMBER_FORWARDED`].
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
            return Admission::Repeated;
        }
        if self.puts.len() >= MAX_REMEMBERED {
            return Admission::Full;
        }
        self.puts.insert(put, ());
        self.by_age.push_back((now, put));
        Admission::New
    }

    /// Whether exactly one put is remembered, so that the timer to forget it must be set.
    pub fn is_first(&self) -> bool {
        self.by_age.len() == 1
    }

    /// Forgets puts that can't be repeated any more. Returns when to call this again, if any are left.
    pub fn forget(&mut self, now: Instant) -> Option<Instant> {
        while let Some(&(since, put)) = self.by_age.front() {
            if now.since(since) < REMEMBER_FORWARDED {
                return Some(since.after(REMEMBER_FORWARDED));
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
    fn a_put_is_new_once_until_it_is_forgotten() {
        let mut forwarded = ForwardedPuts::default();
        let (from, start) = (NodeId::new(1), Instant::from_micros(1));
        let request = |number| RequestId::new(0, number);
        assert_eq!(forwarded.admit(start, from, request(1)), Admission::New);
        assert!(forwarded.is_first());
        assert_eq!(forwarded.admit(start, NodeId::new(2), request(1)), Admission::New);
        let later = start.after(REMEMBER_FORWARDED / 2);
        assert_eq!(forwarded.admit(later, from, request(1)), Admission::Repeated);
        assert_eq!(forwarded.admit(later, from, request(2)), Admission::New);
        let next = forwarded.forget(start.after(REMEMBER_FORWARDED));
        assert_eq!(next, Some(later.after(REMEMBER_FORWARDED)));
        assert_eq!(forwarded.admit(later, from, request(2)), Admission::Repeated);
        assert_eq!(forwarded.admit(later, from, request(1)), Admission::New);
    }

    #[test]
    fn too_many_are_refused_and_room_comes_back() {
        let mut forwarded = ForwardedPuts::default();
        let (from, start) = (NodeId::new(1), Instant::from_micros(1));
        for number in 0..MAX_REMEMBERED as u64 {
            assert_eq!(forwarded.admit(start, from, RequestId::new(0, number)), Admission::New);
        }
        let more = RequestId::new(0, u64::MAX);
        assert_eq!(forwarded.admit(start, from, more), Admission::Full);
        assert_eq!(forwarded.admit(start, from, RequestId::new(0, 0)), Admission::Repeated);
        assert_eq!(forwarded.forget(start.after(REMEMBER_FORWARDED)), None);
        assert_eq!(forwarded.admit(start, from, more), Admission::New);
    }
}
