use super::*;

const TIMEOUT: Duration = Duration::from_secs(2);
const SMALL: Cost = Cost::Write { bytes: 100 };
const SUCCESS: Completion = Completion::Succeeded { response_bytes: 0 };

struct Rig {
    queue: AdmissionQueue<u64>,
    now: Instant,
    permits: Vec<Permit>,
    refusals: Vec<RequestError>,
}

impl Rig {
    fn new(max_requests: usize) -> Self {
        let queue = AdmissionQueue::new(AdmissionLimits { max_requests, max_bytes: 64 << 20 });
        Self { queue, now: Instant::default(), permits: Vec::new(), refusals: Vec::new() }
    }

    fn push(&mut self, user: u64, class: Class, cost: Cost, count: usize) {
        let (origin, deadline) =
            (Origin { user: UserId(user), class }, Deadline::after(self.now, TIMEOUT));
        for _ in 0..count {
            self.queue.push(self.now, origin, cost, deadline, user).expect("accepted");
        }
    }

    /// Returns the users whose operations start.
    fn poll(&mut self) -> Vec<u64> {
        let mut started = Vec::new();
        while let Some(verdict) = self.queue.poll(self.now, self.permits.len()) {
            match verdict {
                Verdict::Start(user, permit) => {
                    started.push(user);
                    self.permits.push(permit);
                }
                Verdict::Refuse(_, error) => self.refusals.push(error),
            }
        }
        self.queue.check_invariants();
        started
    }

    /// Lets time pass while the shard keeps polling.
    fn wait(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.now = self.now.after(Duration::from_millis(10));
            self.poll();
        }
    }

    fn finish_all(&mut self) {
        for permit in self.permits.drain(..) {
            self.queue.finish(self.now, permit, SUCCESS);
        }
    }
}

#[test]
fn users_take_turns() {
    let mut rig = Rig::new(100);
    rig.push(1, Class::Pipelined, SMALL, 4);
    rig.push(2, Class::Interactive, SMALL, 2);
    assert_eq!(rig.poll(), [1, 2, 1, 2, 1, 1]);
}

#[test]
fn large_operations_delay_neither_small_ones_nor_other_users() {
    let mut rig = Rig::new(100);
    rig.push(1, Class::Interactive, Cost::Write { bytes: MAX_USER_BYTES / 2 }, 5);
    assert_eq!(rig.poll(), [1, 1]);
    rig.push(1, Class::Interactive, SMALL, 1);
    rig.push(2, Class::Interactive, Cost::Write { bytes: MAX_USER_BYTES }, 1);
    assert_eq!(rig.poll(), [1, 2]);
    rig.finish_all();
    assert_eq!(rig.poll(), [1], "user 2 is now a rival");
}

#[test]
fn first_large_read_slows_later_reads() {
    let mut rig = Rig::new(4096);
    rig.push(0, Class::Interactive, Cost::Read, 1);
    rig.poll();
    rig.queue.record_read(&mut rig.permits[0], 8 << 20);
    rig.push(0, Class::Interactive, Cost::Read, 500);
    assert_eq!(rig.poll().len(), 7);
    for _ in 0..7 {
        rig.finish_all();
        rig.poll();
    }
    assert_eq!(rig.queue.queued(), 0, "small responses lower the prediction");
}

#[test]
fn only_capped_operations_are_refused_at_max_requests() {
    let mut rig = Rig::new(4);
    rig.push(0, Class::Pipelined, SMALL, 3);
    assert_eq!(rig.poll().len(), 2);
    rig.push(0, Class::Capped, SMALL, 3);
    assert_eq!((rig.poll().len(), rig.queue.queued()), (2, 1));
    assert_eq!(rig.refusals, [RequestError::Overloaded]);
}

#[test]
fn capped_operations_leave_the_others_their_limit() {
    let mut rig = Rig::new(100);
    rig.push(0, Class::Capped, SMALL, 60);
    rig.poll();
    rig.push(0, Class::Interactive, SMALL, 20);
    assert_eq!(rig.poll().len(), 20);
}

#[test]
fn large_pipelines_do_not_delay_small_continuations() {
    let mut rig = Rig::new(100);
    rig.push(1, Class::Pipelined, Cost::Write { bytes: MAX_USER_BYTES }, 3);
    rig.push(1, Class::Continuation, SMALL, 1);
    rig.poll();
    assert_eq!(rig.queue.queued(), 2);
}

#[test]
fn concurrency_falls_only_for_latency_that_load_causes() {
    // Runs up to `clients` operations at a time, and returns how many the last round started.
    let run = |rig: &mut Rig, clients: usize, latency_millis: fn(u64) -> u64| {
        let round = |_| {
            rig.push(0, Class::Pipelined, SMALL, clients - rig.queue.queued());
            let started = rig.poll().len();
            rig.now = rig.now.after(Duration::from_millis(latency_millis(started as u64)));
            rig.finish_all();
            started
        };
        (0..60).map(round).fold(0, |_, started| started)
    };
    let warm = || {
        let mut rig = Rig::new(4096);
        run(&mut rig, 1, |_| 10);
        rig
    };
    assert!(run(&mut warm(), 400, |count| 4 * count) < 250, "a slow disk");
    assert_eq!(run(&mut Rig::new(4096), 400, |_| 900), 400, "distant replicas");
    assert_eq!(run(&mut warm(), 400, |_| 1_200), 400, "replicas that have become distant");
    let mut rig = warm();
    run(&mut rig, 1, |_| 1_500);
    rig.push(0, Class::Interactive, SMALL, 400);
    assert_eq!(rig.poll().len(), 400, "single slow operations");
}

#[test]
fn each_class_waits_for_its_own_time() {
    let mut rig = Rig::new(1);
    for class in [Class::Interactive, Class::Pipelined, Class::Continuation, Class::Interactive] {
        rig.push(0, class, Cost::Read, 1);
    }
    rig.wait(1_400);
    assert_eq!(rig.refusals, []);
    rig.wait(200);
    assert_eq!(rig.refusals, [RequestError::Overloaded]);
    rig.wait(60_000);
    assert_eq!(rig.refusals, [RequestError::Overloaded, RequestError::Expired]);
    rig.finish_all();
    rig.poll();
    assert_eq!(rig.permits[0].deadline().remaining(rig.now), TIMEOUT);
}

#[test]
fn pipelined_write_is_returned_after_its_timeout() {
    let mut rig = Rig::new(100);
    rig.push(0, Class::Pipelined, SMALL, 1);
    rig.push(0, Class::Pipelined, Cost::Read, 1);
    rig.now = rig.now.after(TIMEOUT);
    assert_eq!((rig.poll().len(), &rig.refusals[..]), (1, &[RequestError::Expired][..]));
    assert!(rig.permits[0].is_read);
}

#[test]
fn rival_limits_bursts_but_not_operations_in_flight() {
    let mut rig = Rig::new(4096);
    rig.push(1, Class::Pipelined, SMALL, 200);
    assert_eq!(rig.poll().len(), 200);
    rig.wait(10);
    rig.push(2, Class::Interactive, SMALL, 1);
    rig.push(1, Class::Pipelined, SMALL, 200);
    assert_eq!(rig.poll().len(), 1 + MAX_BURST);
    rig.now = rig.queue.wake_at().expect("operations wait");
    assert_eq!(rig.poll().len(), MAX_BURST);
}

#[test]
fn slow_turns_shrink_the_batch_but_idle_time_does_not() {
    let mut rig = Rig::new(1_000);
    let mut turn = |idle_ms, delay_ms| {
        rig.now = rig.now.after(Duration::from_millis(idle_ms));
        rig.push(0, Class::Interactive, SMALL, 1);
        rig.now = rig.now.after(Duration::from_millis(delay_ms));
        let limit = rig.queue.batch_limit(rig.now);
        rig.poll();
        limit
    };
    assert_eq!([turn(0, 1), turn(500, 1)], [64, 64]);
    assert_eq!([turn(0, 50), turn(0, 50), turn(0, 50), turn(0, 1)], [32, 16, 16, 17]);
}

#[test]
fn overloaded_lane_sheds_only_a_backlog() {
    let (mut shedder, millis) = (Shedder::default(), Duration::from_millis);
    let mut sheds = |at, wait, len| {
        shedder.sheds(Instant::default().after(millis(at)), millis(wait), millis(1_500), len)
    };
    assert!(!sheds(0, 100, 1_000), "a burst waits");
    assert!([0, 60, 120].into_iter().all(|at| sheds(at, 1_600, 1_000)));
    assert_eq!(
        [sheds(130, 100, 1_000), sheds(130, 40, 1_000), sheds(130, 100, 5)],
        [true, false, false]
    );
}
