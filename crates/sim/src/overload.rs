//! Runs the production admission queue under seeded loads (rule 30). The world runs it too, but its shards take no
//! time to step, so they can't be overloaded. Here a shard has a speed, and so do its peers.
//!
//! ```text
//! clients -> admission queue -> the shard's thread -> the peers' queue -> round trip -> clients
//! ```

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use stator_core::admission::{
    AdmissionLimits, AdmissionQueue, Class, Completion, Cost, Origin, Permit, UserId, Verdict,
};
use stator_core::time::{Deadline, Instant};
use stator_db::input::Step;

use crate::rng::Rng;

const SEEDS: u64 = 12;
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REQUESTS: usize = 4096;
const WRITE: Cost = Cost::Write { bytes: 100 };

/// Speeds are in operations per second.
#[derive(Clone, Copy, Debug)]
struct Machine {
    shard_rate: u64,
    peer_rate: u64,
    round_trip_ms: u64,
}

impl Machine {
    /// Peers are no bottleneck, and the limit on requests allows the full rate.
    fn draw(rng: &mut Rng) -> Self {
        let shard_rate = *rng.pick(&[300, 2_000, 8_000]);
        Self { shard_rate, peer_rate: 2 * shard_rate, round_trip_ms: *rng.pick(&[0, 2, 70]) }
    }
}

#[derive(Clone, Debug)]
enum Load {
    /// Requests arrive at this mean rate during these milliseconds, whatever the responses do.
    Open(u64, Range<u64>),
    /// This many clients each send a request as soon as the last one has ended.
    Closed(u64),
    /// This many requests arrive at the start.
    Burst(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Served,
    Refused,
    TimedOut,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    source: usize,
    sent_ms: u64,
    /// A pipelined write that misses its turn is checked, and then sent again (rule 2).
    step: Step,
    ended: Option<(u64, Outcome)>,
}

struct Run(Vec<Request>);

fn instant(millis: u64) -> Instant {
    Instant::from_micros(1_000 * millis)
}

/// How many operations a stage with this rate may do in a millisecond.
const fn quota(rate: u64, millis: u64) -> u64 {
    rate * (millis + 1) / 1_000 - rate * millis / 1_000
}

impl Run {
    /// Each source is a user, a class and a load. Runs until all requests have ended.
    fn new(machine: Machine, sources: &[(u64, Class, Load)], seconds: u64, rng: &mut Rng) -> Self {
        let mut queue = AdmissionQueue::new(AdmissionLimits {
            max_requests: MAX_REQUESTS,
            max_bytes: 64 << 20,
        });
        let (mut run, mut open) = (Self(Vec::new()), vec![0; sources.len()]);
        // Peers also spend time on requests that have timed out, so those stay in their queue.
        let (mut at_peers, mut returning) =
            (VecDeque::<usize>::new(), VecDeque::<(u64, usize)>::new());
        let mut in_flight = std::collections::BTreeMap::<usize, Permit>::new();
        let mut millis = 0;
        while millis < 1_000 * seconds || open.iter().any(|&count| count > 0) {
            let (now, mut ended) = (instant(millis), Vec::new());
            for (source, (user, class, load)) in
                sources.iter().enumerate().filter(|_| millis < 1_000 * seconds)
            {
                let count = match load {
                    Load::Open(rate, times) if times.contains(&millis) => {
                        (rng.below(2 * rate + 1) + rng.below(1_000)) / 1_000
                    }
                    Load::Closed(clients) => clients - open[source],
                    Load::Burst(count) if millis == 0 => *count,
                    _ => 0,
                };
                for _ in 0..count {
                    let (id, origin) = (run.0.len(), Origin { user: UserId(*user), class: *class });
                    run.0.push(Request {
                        source,
                        sent_ms: millis,
                        step: Step::Request,
                        ended: None,
                    });
                    open[source] += 1;
                    let result = queue.push(now, origin, WRITE, Deadline::after(now, TIMEOUT), id);
                    ended.extend(result.err().map(|_| (id, Outcome::Refused)));
                }
            }
            let mut starts = quota(machine.shard_rate, millis);
            while starts > 0
                && let Some(verdict) = queue.poll(now, in_flight.len())
            {
                match verdict {
                    Verdict::Refuse(id, _) => ended.push((id, Outcome::Refused)),
                    Verdict::Start(id, permit) => {
                        assert!(
                            !permit.deadline().is_expired(now),
                            "no request starts after its deadline"
                        );
                        in_flight.insert(id, permit);
                        at_peers.push_back(id);
                        starts -= 1;
                    }
                }
            }
            let served = at_peers.len().min(quota(machine.peer_rate, millis) as usize);
            returning
                .extend(at_peers.drain(..served).map(|id| (millis + machine.round_trip_ms, id)));
            while let Some((_, id)) = returning.pop_front_if(|(at, _)| *at <= millis) {
                let Some(permit) = in_flight.remove(&id) else { continue };
                queue.finish(now, permit, Completion::Succeeded { response_bytes: 0 });
                ended.push((id, Outcome::Served));
            }
            if millis % 20 == 0 {
                for (id, permit) in
                    in_flight.extract_if(.., |_, permit| permit.deadline().is_expired(now))
                {
                    queue.finish(now, permit, Completion::Failed);
                    ended.push((id, Outcome::TimedOut));
                }
                queue.check_invariants();
            }
            for (id, outcome) in ended {
                let request = &mut run.0[id];
                let (user, class, _) = sources[request.source];
                let next = match (request.step, outcome) {
                    (Step::Request, Outcome::Refused) if class == Class::Pipelined => {
                        Some((Step::Check, class, Cost::Read))
                    }
                    (Step::Check, Outcome::Served) => {
                        Some((Step::LateWrite, Class::Continuation, WRITE))
                    }
                    _ => None,
                };
                if let Some((step, class, cost)) = next {
                    request.step = step;
                    let origin = Origin { user: UserId(user), class };
                    let result = queue.push(now, origin, cost, Deadline::after(now, TIMEOUT), id);
                    result.expect("these classes are never shed");
                    continue;
                }
                assert!(request.ended.replace((millis, outcome)).is_none(), "a request ends once");
                open[request.source] -= 1;
            }
            millis += 1;
            assert!(millis < 1_000 * (seconds + 60), "requests are stuck");
        }
        run
    }

    /// The sorted latencies of a source's requests that were sent during `times`, and had this outcome.
    fn latencies(&self, source: usize, times: Range<u64>, outcome: Outcome) -> Vec<u64> {
        let requests = self
            .0
            .iter()
            .filter(|request| request.source == source && times.contains(&request.sent_ms));
        let latency = |request: &Request| {
            request.ended.filter(|(_, end)| *end == outcome).map(|(at, _)| at - request.sent_ms)
        };
        let mut latencies: Vec<u64> = requests.filter_map(latency).collect();
        latencies.sort_unstable();
        latencies
    }

    fn failures(&self, source: usize, times: Range<u64>) -> usize {
        [Outcome::Refused, Outcome::TimedOut]
            .map(|outcome| self.latencies(source, times.clone(), outcome).len())
            .iter()
            .sum()
    }

    /// The successes per second during `times`.
    fn goodput(&self, times: Range<u64>) -> u64 {
        let is_served = |request: &&Request| matches!(request.ended, Some((at, Outcome::Served)) if times.contains(&at));
        self.0.iter().filter(is_served).count() as u64 * 1_000 / (times.end - times.start)
    }
}

const ALWAYS: Range<u64> = 0..u64::MAX;

fn for_each_seed(check: impl Fn(Machine, &mut Rng)) {
    for seed in 0..SEEDS {
        let mut rng = Rng::from_seed(seed);
        let machine = Machine::draw(&mut rng);
        println!("seed {seed}: {machine:?}");
        check(machine, &mut rng);
    }
}

#[test]
fn overload_is_refused_promptly_and_leaves_no_backlog() {
    for_each_seed(|machine, rng| {
        let rate = machine.shard_rate;
        let sources = [
            (1, Class::Interactive, Load::Open(rate * rng.between(2, 6), 0..8_000)),
            (1, Class::Interactive, Load::Open(rate / 2, 8_000..11_000)),
            (2, Class::Interactive, Load::Open(rate / 10, ALWAYS)),
        ];
        let run = Run::new(machine, &sources, 11, rng);
        assert!(run.goodput(1_000..8_000) >= rate * 95 / 100);
        let [served, refused, timed_out] = [Outcome::Served, Outcome::Refused, Outcome::TimedOut]
            .map(|outcome| run.latencies(0, 4_000..8_000, outcome));
        assert!(
            served.last() < Some(&600) && refused.last() == Some(&0),
            "{:?}",
            (served.last(), refused.last())
        );
        assert_eq!((timed_out.len(), run.failures(1, 8_500..11_000)), (0, 0));
        assert_eq!(run.failures(2, ALWAYS), 0, "the light user is never refused");
        assert!(
            run.latencies(2, ALWAYS, Outcome::Served).last() < Some(&(machine.round_trip_ms + 60))
        );
    });
}

#[test]
fn burst_that_fits_its_timeout_waits() {
    for_each_seed(|machine, rng| {
        let burst = Load::Burst(machine.shard_rate * 14 / 10);
        assert_eq!(
            Run::new(machine, &[(0, Class::Interactive, burst)], 1, rng).failures(0, ALWAYS),
            0
        );
    });
}

#[test]
fn waiting_clients_are_slowed_down_and_not_refused() {
    for_each_seed(|machine, rng| {
        let sources = [
            (0, Class::Pipelined, Load::Closed(3 * machine.shard_rate)),
            (0, Class::Interactive, Load::Closed(machine.shard_rate / 2)),
        ];
        let run = Run::new(machine, &sources, 5, rng);
        assert_eq!([run.failures(0, ALWAYS), run.failures(1, ALWAYS)], [0, 0]);
    });
}

#[test]
fn slow_peers_cause_refusals_instead_of_timeouts() {
    for_each_seed(|machine, rng| {
        let machine =
            Machine { shard_rate: 8_000, peer_rate: *rng.pick(&[200, 500, 1_500]), ..machine };
        let load = Load::Open(machine.peer_rate * rng.between(2, 4), ALWAYS);
        let run = Run::new(machine, &[(0, Class::Interactive, load)], 30, rng);
        let goodput = run.goodput(15_000..30_000);
        assert!(goodput >= machine.peer_rate * 8 / 10, "{goodput} with {machine:?}");
    });
}
