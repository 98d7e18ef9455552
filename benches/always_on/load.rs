//! Clients at work through all phases of a run, and what became of their requests.
//!
//! Latencies count from when each request was meant to be sent, so that what waits behind a slow one
//! counts as slow (open loop). Each client writes objects of its own, one put after the other: what was
//! acknowledged last must be there in the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use parking_lot::{Mutex, MutexGuard};
use stator_client::{Context, Fetched, NewObject, ObjectName};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout_at};

use crate::BoxError;
use crate::filling::{BUCKET, Stored, key};
use crate::options::Options;
use crate::report::Report;
use crate::tally::Tally;
use crate::values::{Values, split_mix};
use crate::way::Way;

/// Objects of each client's own.
const OWN: u64 = 16;
/// How long the cluster is asked for all that it can do, after a second that warms up.
const CALIBRATION: Duration = Duration::from_secs(5);
/// Between two requests of one client that rests.
const REST: Duration = Duration::from_hours(1000);

/// What clients do again and again.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// Put objects of their own, each with the context of its last put.
    Puts,
    /// The same, and as many gets of stored objects.
    PutsAndGets,
    /// Get an object of their own, and put it with that context. The put counts from when the get was due.
    Updates,
}

/// Who asks for what.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mix {
    pub(crate) work: Work,
    pub(crate) clients: u64,
    /// Stored objects, of which any is read.
    pub(crate) objects: u64,
    pub(crate) values: Values,
}

/// The clients. They pause until the load begins.
pub(crate) struct Load {
    shared: Arc<Shared>,
    course: watch::Sender<Course>,
    clients: Vec<JoinHandle<Vec<Stored>>>,
}

struct Shared {
    mix: Mix,
    done: AtomicU64,
    phases: Mutex<Phases>,
}

/// How clients go on.
#[derive(Clone)]
struct Course {
    way: Way,
    /// Between two requests of one client; nothing if the next follows at once.
    gap: Duration,
}

#[derive(Default)]
struct Phases {
    all: Vec<Phase>,
    now: usize,
    /// The last one that takes in requests which began before it.
    disrupted: usize,
}

/// A part of the run.
#[derive(Default)]
pub(crate) struct Phase {
    name: &'static str,
    /// Whether it began with a disruption.
    is_disrupted: bool,
    pub(crate) gets: Tally,
    pub(crate) puts: Tally,
}

/// What the clients have seen.
pub(crate) struct Seen {
    phases: Vec<Phase>,
    /// What must be there of what they have put.
    pub(crate) stored: Vec<Stored>,
}

/// The keys that clients put.
pub(crate) fn own_keys(clients: u64) -> impl Iterator<Item = String> {
    (0..clients).flat_map(|client| (0..OWN).map(move |place| own_key(client, place)))
}

fn own_key(client: u64, place: u64) -> String {
    format!("own/{client}/{place}")
}

impl Load {
    pub(crate) fn new(mix: Mix, way: Way) -> Self {
        let shared = Shared { mix, done: AtomicU64::new(0), phases: Mutex::default() };
        let (shared, course) = (Arc::new(shared), watch::Sender::new(Course { way, gap: REST }));
        let clients = (0..mix.clients).map(|number| {
            let own = (0..OWN).map(|place| Own { key: own_key(number, place), last: None });
            let (shared, own) = (Arc::clone(&shared), own.collect());
            let client = OneClient { number, random: number, begun: 0, own, shared };
            tokio::spawn(client.run(course.subscribe()))
        });
        let clients = clients.collect();
        Self { shared, course, clients }
    }

    /// Requests that begin from now on belong to this phase, which may have been before.
    pub(crate) fn phase(&self, name: &'static str) {
        self.shared.phases().begin(name);
    }

    /// The same at a moment that requests under way feel: they belong to it too.
    pub(crate) fn disruption(&self, name: &'static str) {
        let mut phases = self.shared.phases();
        phases.begin(name);
        let now = phases.now;
        phases.all[now].is_disrupted = true;
        phases.disrupted = now;
    }

    /// Clients take this way from now on.
    pub(crate) fn take(&self, way: &Way) {
        self.course.send_modify(|course| course.way = way.clone());
    }

    /// Each client sends its next request at once.
    pub(crate) fn at_once(&self) {
        self.course.send_modify(|course| course.gap = Duration::ZERO);
    }

    /// All clients together send so many requests a second.
    pub(crate) fn pace(&self, rate: f64) {
        let gap = Duration::from_secs_f64(self.clients.len() as f64 / rate.max(1.0));
        self.course.send_modify(|course| course.gap = gap);
    }

    /// Requests a second that are answered when each client sends its next at once.
    pub(crate) async fn most(&self, during: Duration) -> f64 {
        self.phase("warm_up");
        self.at_once();
        sleep(Duration::from_secs(1)).await;
        let (before, begun) = (self.shared.done.load(Ordering::Relaxed), Instant::now());
        sleep(during).await;
        let done = self.shared.done.load(Ordering::Relaxed) - before;
        done as f64 / begun.elapsed().as_secs_f64()
    }

    /// Begins a phase at the rate that is asked for, or at a third of what the cluster does at most.
    pub(crate) async fn steadily(
        &self,
        options: &Options,
        phase: &'static str,
        report: &mut Report,
    ) {
        let rate = match options.rate {
            Some(rate) => rate as f64,
            None => self.most(CALIBRATION).await / 3.0,
        };
        report.say("load_a_second", rate.round(), format!("{rate:.0}"));
        self.phase("warm_up");
        self.pace(rate);
        // What has piled up at full speed is not to be measured.
        sleep(Duration::from_secs(2)).await;
        self.phase(phase);
    }

    /// Ends it, and tells what became of the requests.
    pub(crate) async fn stop(self, report: &mut Report) -> Result<Seen, BoxError> {
        drop(self.course);
        let stored = try_join_all(self.clients).await?.into_iter().flatten().collect();
        let mut phases = std::mem::take(&mut self.shared.phases().all);
        phases.retain(|phase| phase.name != "warm_up");
        for Phase { name, gets, puts, .. } in &phases {
            for (what, tally) in [("gets", gets), ("puts", puts)] {
                if !tally.is_empty() {
                    report.say(&format!("{what}_{name}"), tally.document(), tally);
                }
            }
        }
        Ok(Seen { phases, stored })
    }
}

impl Seen {
    /// A phase, which must have been.
    pub(crate) fn phase(&self, name: &str) -> &Phase {
        self.phases.iter().find(|phase| phase.name == name).expect("it was begun")
    }

    /// Judges that no request was refused, nor a get left without an answer, but in this phase.
    pub(crate) fn none_refused(&self, but_in: Option<&str>, report: &mut Report) {
        let judged = self.phases.iter().filter(|phase| Some(phase.name) != but_in);
        let refused: u64 = judged.map(Phase::refused).sum();
        let but = but_in.map(|phase| format!(" but in {phase}")).unwrap_or_default();
        report.must(refused == 0, &format!("no request is refused{but}"));
    }

    /// Judges that no put is in doubt and no connection broke, but when a node was killed.
    pub(crate) fn none_in_doubt(&self, report: &mut Report) {
        let undisturbed = self.phases.iter().filter(|phase| !phase.is_disrupted);
        let broken: u64 = undisturbed.map(|phase| phase.gets.cut_off + phase.puts.cut_off).sum();
        let in_doubt: u64 = self.phases.iter().map(|phase| phase.puts.indeterminate).sum();
        let what = "no put is in doubt but those in flight to a node that was killed";
        report.must(broken + in_doubt == 0, what);
    }
}

impl Phase {
    /// Requests that were not answered, but for those whose connection broke and puts in doubt.
    fn refused(&self) -> u64 {
        self.gets.refused + self.gets.indeterminate + self.puts.refused
    }

    /// A latency that so many percent of all requests stay below, in milliseconds.
    pub(crate) fn millis(&self, percent: f64) -> f64 {
        let mut both = self.gets.clone();
        both.absorb(&self.puts);
        both.millis(percent)
    }
}

impl Phases {
    fn begin(&mut self, name: &'static str) {
        let known = self.all.iter().position(|phase| phase.name == name);
        self.now = known.unwrap_or_else(|| {
            self.all.push(Phase { name, ..Phase::default() });
            self.all.len() - 1
        });
    }

    /// The phase of a request that began in this one.
    fn of(&mut self, began: usize) -> &mut Phase {
        &mut self.all[began.max(self.disrupted)]
    }
}

impl Shared {
    fn phases(&self) -> MutexGuard<'_, Phases> {
        self.phases.lock()
    }
}

struct OneClient {
    number: u64,
    random: u64,
    /// Puts begun.
    begun: u64,
    own: Vec<Own>,
    shared: Arc<Shared>,
}

/// An object of a client's own.
struct Own {
    key: String,
    /// The put that was acknowledged last: its value's number, and the context that it left.
    last: Option<(u64, Option<Context>)>,
}

impl OneClient {
    /// Goes on until nobody can change the course any more; what must be there then.
    async fn run(mut self, mut course: watch::Receiver<Course>) -> Vec<Stored> {
        while course.has_changed().is_ok() {
            let Course { way, gap } = course.borrow_and_update().clone();
            // Clients don't all send at the same moments.
            let place = (self.number + 1) as f64 / self.shared.mix.clients as f64;
            let mut next = Instant::now() + gap.mul_f64(place);
            while is_due(next, &mut course).await {
                self.ask(&way, next).await;
                self.shared.done.fetch_add(1, Ordering::Relaxed);
                next = if gap.is_zero() { Instant::now() } else { next + gap };
            }
        }
        let newest = self.number << 32 | self.begun;
        let put = self.own.into_iter().filter_map(|Own { key, last }| {
            // A later put that is in doubt may have taken its place.
            last.map(|(number, _)| Stored { key, numbers: number..=newest })
        });
        put.collect()
    }

    async fn ask(&mut self, way: &Way, meant: Instant) {
        let draw = split_mix(&mut self.random);
        let (began, place) = (self.shared.phases().now, ((draw >> 32) % OWN) as usize);
        match self.shared.mix.work {
            Work::PutsAndGets if draw.is_multiple_of(2) => {
                let key = key((draw >> 32) % self.shared.mix.objects);
                self.get(way, &key, (began, meant)).await;
            }
            Work::Puts | Work::PutsAndGets => {
                let context =
                    self.own[place].last.as_ref().and_then(|(_, context)| context.clone());
                self.put(way, place, context, (began, meant)).await;
            }
            Work::Updates => {
                let key = self.own[place].key.clone();
                if let Some(fetched) = self.get(way, &key, (began, meant)).await {
                    self.put(way, place, context_of(fetched), (began, meant)).await;
                }
            }
        }
    }

    async fn get(&self, way: &Way, key: &str, (began, meant): (usize, Instant)) -> Option<Fetched> {
        let got = way.get(ObjectName { bucket: BUCKET, key: key.as_bytes() }).await;
        self.shared.phases().of(began).gets.book(meant, &got);
        got.ok()
    }

    async fn put(
        &mut self,
        way: &Way,
        place: usize,
        context: Option<Context>,
        (began, meant): (usize, Instant),
    ) {
        self.begun += 1;
        let number = self.number << 32 | self.begun;
        let object = NewObject { value: self.shared.mix.values.of(number), ..NewObject::default() };
        let own = &mut self.own[place];
        let name = ObjectName { bucket: BUCKET, key: own.key.as_bytes() };
        let written = way.put(name, &object, context.as_ref()).await;
        self.shared.phases().of(began).puts.book(meant, &written);
        if let Ok(written) = written {
            own.last = Some((number, written.context));
        }
    }
}

/// Waits until then; false if the course changes first.
async fn is_due(at: Instant, course: &mut watch::Receiver<Course>) -> bool {
    if at <= Instant::now() {
        return course.has_changed().is_ok_and(|has_changed| !has_changed);
    }
    timeout_at(at.into(), course.changed()).await.is_err()
}

fn context_of(fetched: Fetched) -> Option<Context> {
    match fetched {
        Fetched::NotFound { context } => context,
        Fetched::Object(object) => object.head.context,
        Fetched::Siblings(all) => all.context,
    }
}
