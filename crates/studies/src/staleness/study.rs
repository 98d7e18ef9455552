//! Runs the writes and reads, and compares the results with the nodes' estimates.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::protocol::request::{
    ClientRequestId, ClientResult, Operation, Precedence, PutRequest, Response,
};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::random::Random;
use stator_core::staleness::{QuorumSetting, StalenessModel};
use stator_core::time::Instant;

use super::cluster::Cluster;
use super::path::Path;
use stator_sim::payload::{CallId, payload};
use stator_sim::rng::Rng;

/// The delays between a write's acknowledgement and the read that follows, in milliseconds.
pub const READ_DELAYS_MS: [u64; 5] = [0, 1, 5, 10, 50];
/// The mean time between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(4);
/// The smallest probability that an estimate can distinguish from zero.
const MIN_PROBABILITY: f64 = 1e-4;
/// The length of a value.
const VALUE_LEN: usize = 64;
/// How long to wait for in-flight requests at the end.
const DRAIN_TIME: Duration = Duration::from_secs(30);

/// The parameters of the study.
#[derive(Clone, Debug)]
pub struct Study {
    /// The random seed.
    pub seed: u64,
    /// The number of nodes. Three of them store all data.
    pub nodes: usize,
    /// The distribution of frame delays.
    pub path: Path,
    /// The read and write quorums to measure.
    pub settings: Vec<QuorumSetting>,
    /// The number of writes per setting and read delay.
    pub writes: u32,
}

/// The results for one setting and read delay.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Row {
    /// The distribution of frame delays.
    pub path: Path,
    pub setting: QuorumSetting,
    /// The time from the acknowledgement to the start of the read.
    pub read_delay: Duration,
    pub reads: u32,
    /// The number of reads that found nothing.
    pub stale: u32,
    /// The nodes' mean estimate of the probability of a stale read.
    pub estimated: f64,
}

impl Row {
    /// The fraction of reads that were stale.
    pub fn observed(&self) -> f64 {
        f64::from(self.stale) / f64::from(self.reads.max(1))
    }

    /// Whether the observation is within 20% of the estimate, plus three standard errors.
    pub fn agrees(&self) -> bool {
        // An estimate of zero is only as precise as its sample size allows, unless the quorums overlap, which
        // makes it exact.
        let setting = self.setting;
        let overlap = setting.r() + setting.w() > setting.n();
        let probability =
            if overlap { self.estimated } else { self.estimated.max(MIN_PROBABILITY) };
        let standard_error =
            (probability * (1.0 - probability) / f64::from(self.reads.max(1))).sqrt();
        // The continuity correction: reads are whole, so one stale read may occur where a hundredth is expected.
        let half_read = 0.5 / f64::from(self.reads.max(1));
        let difference = (self.observed() - self.estimated).abs() - half_read;
        difference <= self.estimated.mul_add(0.2, 3.0 * standard_error)
    }
}

/// One write and the read that follows it.
#[derive(Clone, Copy, Debug)]
struct Trial {
    cell: usize,
    writer: usize,
}

impl Study {
    /// Measures all rows, setting by setting.
    pub fn run(&self) -> Vec<Row> {
        let rng = Rng::from_seed(self.seed);
        let mut cluster = Cluster::new(self.nodes, self.path, &rng);
        let mut run = Run {
            study: self,
            rng: rng.child("clients"),
            trials: BTreeMap::new(),
            reads: vec![0; self.settings.len() * READ_DELAYS_MS.len()],
            stale: vec![0; self.settings.len() * READ_DELAYS_MS.len()],
        };
        let mut at = cluster.now();
        for number in 0..u64::from(self.writes) * run.reads.len() as u64 {
            at = at.after(run.rng.exponential(WRITE_INTERVAL));
            run.write(number, at, &mut cluster);
            // Advance after each write to keep the event queue short.
            run.advance(at, &mut cluster);
        }
        run.advance(at.after(DRAIN_TIME), &mut cluster);
        self.rows(&run, &cluster, rng.child("estimates").into_random())
    }

    fn rows(&self, run: &Run<'_>, cluster: &Cluster, mut random: Random) -> Vec<Row> {
        let models: Vec<StalenessModel> =
            cluster.write_delays().iter().filter_map(StalenessModel::from_delays).collect();
        let mut rows = Vec::new();
        for (index, &setting) in self.settings.iter().enumerate() {
            let estimates: Vec<_> = models
                .iter()
                .map(|models| models.estimate(setting, self.nodes, &mut random))
                .collect();
            for (step, read_delay) in
                READ_DELAYS_MS.map(Duration::from_millis).into_iter().enumerate()
            {
                let cell = index * READ_DELAYS_MS.len() + step;
                let sum: f64 =
                    estimates.iter().map(|estimate| estimate.stale_probability(read_delay)).sum();
                rows.push(Row {
                    path: self.path,
                    setting,
                    read_delay,
                    reads: run.reads[cell],
                    stale: run.stale[cell],
                    estimated: sum / estimates.len().max(1) as f64,
                });
            }
        }
        rows
    }
}

struct Run<'a> {
    study: &'a Study,
    rng: Rng,
    /// The pending trials, by the id of their current call.
    trials: BTreeMap<u64, Trial>,
    /// The number of reads per cell. Cells are ordered by setting and then by read delay.
    reads: Vec<u32>,
    /// The number of stale reads per cell.
    stale: Vec<u32>,
}

impl Run<'_> {
    fn setting_of(&self, cell: usize) -> QuorumSetting {
        self.study.settings[cell / READ_DELAYS_MS.len()]
    }

    fn write(&mut self, number: u64, at: Instant, cluster: &mut Cluster) {
        let cell = (number % self.reads.len() as u64) as usize;
        let setting = self.setting_of(cell);
        let writer = self.rng.index(usize::from(cluster.replicas()));
        let level = |count| Some(Level::Count(count));
        let quorum = QuorumSettings {
            w: level(setting.w()),
            dw: level(setting.dw()),
            ..QuorumSettings::default()
        };
        let request = PutRequest {
            key: key(number),
            context: None,
            value: payload(CallId(number), VALUE_LEN),
            quorum,
            precedence: Precedence::Newest,
        };
        let call = number * 2;
        self.trials.insert(call, Trial { cell, writer });
        cluster.call(writer, at, call, Operation::Put(Box::new(request)));
    }

    fn advance(&mut self, until: Instant, cluster: &mut Cluster) {
        while let Some(replies) = cluster.step(until) {
            for (ClientRequestId(call), reply) in replies {
                self.on_response(call, reply, cluster);
            }
        }
    }

    fn on_response(&mut self, call: u64, reply: ClientResult, cluster: &mut Cluster) {
        let trial = self.trials.remove(&call).expect("every call is answered once");
        match reply.expect("nothing fails") {
            Response::Put(_) => self.read(call, trial, cluster),
            Response::Get(response) => {
                self.reads[trial.cell] += 1;
                self.stale[trial.cell] += u32::from(response.state.is_unwritten());
            }
            Response::List(_) | Response::Keys(_) | Response::Changes(_) | Response::Strong(..) => {
                unreachable!("the study only puts and gets")
            }
        }
    }

    /// Schedules the read through any node except the write's coordinator.
    fn read(&mut self, write_call: u64, trial: Trial, cluster: &mut Cluster) {
        let offset = 1 + self.rng.index(self.study.nodes - 1);
        let reader = (trial.writer + offset) % self.study.nodes;
        let read_delay = Duration::from_millis(READ_DELAYS_MS[trial.cell % READ_DELAYS_MS.len()]);
        let r = Some(Level::Count(self.setting_of(trial.cell).r()));
        let quorum = QuorumSettings { r, ..QuorumSettings::default() };
        let operation =
            Operation::Get { key: key(write_call / 2), quorum, with_context: true, members: None };
        self.trials.insert(write_call + 1, trial);
        cluster.call(reader, cluster.now().after(read_delay), write_call + 1, operation);
    }
}

fn key(number: u64) -> ObjectKey {
    let bucket = BucketName::new(Bytes::from_static(b"default")).expect("the name is short");
    let key = Key::new(Bytes::from(format!("k{number}"))).expect("the key is short");
    ObjectKey::new(bucket, key)
}
