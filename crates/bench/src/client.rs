//! A load-generating thread. Each has its own runtime and connections, so that no data moves between threads.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures_util::future::join_all;
use stator_client::{RingClient, RingOptions};
use stator_tool::failure::Failure;
use tokio::sync::oneshot;

use crate::clock::SystemClock;
use crate::ledger::Ledger;
use crate::pace::Pacer;
use crate::plan::{LoadPlan, Targets};
use crate::protocol::{HttpProtocol, Keyspace, NativeProtocol, Protocol, RespProtocol, WithLedger};
use crate::tally::Tally;
use crate::worker::{MissingKeys, Worker, Workload};

/// State shared by all threads.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) plan: Arc<LoadPlan>,
    pub(crate) workload: Arc<Workload>,
    pub(crate) keyspace: Keyspace,
    pub(crate) ledger: Option<Arc<Ledger>>,
}

/// A thread that is waiting for the load to start.
pub(crate) struct ClientThread {
    /// Receives the number of keys that the thread failed to store during the fill phase.
    pub(crate) missing: oneshot::Receiver<MissingKeys>,
    start_tx: oneshot::Sender<Arc<Pacer>>,
    thread: JoinHandle<Result<Tally, Failure>>,
}

impl ClientThread {
    /// Spawns a thread that stores the missing keys and then waits for the load to start.
    pub(crate) fn spawn(shared: Shared, index: usize) -> Result<Self, Failure> {
        let (missing_tx, missing) = oneshot::channel();
        let (start_tx, start_rx) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name(format!("bench-{index}"))
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .map_err(spawn_error)?;
                Ok(runtime.block_on(shared.run(index, missing_tx, start_rx)))
            })
            .map_err(spawn_error)?;
        Ok(Self { missing, start_tx, thread })
    }

    /// Starts the thread's part of the load.
    pub(crate) fn start(self, pacer: Arc<Pacer>) -> RunningThread {
        // If the thread has already exited, `join` reports the error.
        let _ = self.start_tx.send(pacer);
        RunningThread(self.thread)
    }
}

fn spawn_error(error: std::io::Error) -> Failure {
    Failure::new(format!("can't start threads: {error}"))
}

/// A thread that is sending its part of the load.
pub(crate) struct RunningThread(JoinHandle<Result<Tally, Failure>>);

impl RunningThread {
    pub(crate) async fn join(self) -> Result<Tally, Failure> {
        let result = tokio::task::spawn_blocking(|| self.0.join()).await;
        match result {
            Ok(Ok(tally)) => tally,
            _ => Err(Failure::new("a thread ended early")),
        }
    }
}

impl Shared {
    async fn run(
        self,
        index: usize,
        missing_tx: oneshot::Sender<MissingKeys>,
        start_rx: oneshot::Receiver<Arc<Pacer>>,
    ) -> Tally {
        let plan = self.plan.clone();
        let indexes = (index..plan.conns.get()).step_by(plan.threads.get());
        match &plan.targets {
            Targets::Http(endpoints) => {
                let protocol = |index: usize| {
                    let endpoint = endpoints[index % endpoints.len()].clone();
                    self.with_ledger(HttpProtocol::new(endpoint, self.keyspace.clone()))
                };
                self.drive(indexes, protocol, missing_tx, start_rx).await
            }
            Targets::Resp(targets) => {
                let protocol = |index: usize| {
                    let address = targets.addresses[index % targets.addresses.len()].clone();
                    RespProtocol::new(address, targets, self.keyspace.clone())
                };
                self.drive(indexes, protocol, missing_tx, start_rx).await
            }
            Targets::Native(endpoints, key) => {
                let mut options =
                    RingOptions::new(endpoints[0].clone()).with_key(Some(key.clone()));
                options.endpoints = endpoints.clone();
                let client = RingClient::new(options);
                let protocol = |_| {
                    self.with_ledger(NativeProtocol::new(client.clone(), self.keyspace.clone()))
                };
                self.drive(indexes, protocol, missing_tx, start_rx).await
            }
        }
    }

    fn with_ledger<P>(&self, protocol: P) -> WithLedger<P> {
        WithLedger { protocol, ledger: self.ledger.clone() }
    }

    async fn drive<D: Protocol>(
        &self,
        indexes: impl Iterator<Item = usize>,
        protocol: impl Fn(usize) -> D,
        missing_tx: oneshot::Sender<MissingKeys>,
        start_rx: oneshot::Receiver<Arc<Pacer>>,
    ) -> Tally {
        let clock = SystemClock::default();
        let worker = |index: usize| {
            let worker =
                Worker::new(self.workload.clone(), protocol(index), clock.clone(), index as u64);
            (index, worker)
        };
        let mut workers: Vec<_> = indexes.map(worker).collect();
        if self.fill(&mut workers, missing_tx).await.is_break() {
            return Tally::default();
        }
        // The sender is dropped if setup fails. That error is reported elsewhere.
        let Ok(pacer) = start_rx.await else { return Tally::default() };
        let tasks = workers.into_iter().map(|(_, worker)| worker.run(pacer.clone()));
        let tallies = tokio::select! {
            biased;
            tallies = join_all(tasks) => tallies,
            never = clock.run() => match never {},
        };
        let mut total = Tally::default();
        for tally in &tallies {
            total.merge(tally);
        }
        total
    }

    async fn fill<D: Protocol>(
        &self,
        workers: &mut [(usize, Worker<D, SystemClock>)],
        missing_tx: oneshot::Sender<MissingKeys>,
    ) -> ControlFlow<()> {
        let mut missing = MissingKeys::default();
        if self.plan.fill {
            let keys =
                |index: usize| (index as u32..self.plan.keys.get()).step_by(self.plan.conns.get());
            let fills = workers.iter_mut().map(|(index, worker)| worker.fill(keys(*index)));
            missing = join_all(fills).await.into_iter().fold(missing, MissingKeys::merge);
        }
        match missing_tx.send(missing) {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    }
}
