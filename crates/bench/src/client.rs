//! One thread of the load, with its connections on its own runtime, so that no data moves between
//! threads.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures_util::future::join_all;
use stator_client::{RingClient, RingOptions};
use stator_tool::failure::Failure;
use tokio::sync::oneshot;

use crate::clock::MachineClock;
use crate::pace::Pace;
use crate::plan::{LoadPlan, Targets};
use crate::protocol::{HttpProtocol, NativeProtocol, Objects, Protocol, RespProtocol};
use crate::tally::Tally;
use crate::worker::{Missing, Work, Worker};

/// What all threads share.
#[derive(Clone)]
pub(crate) struct Share {
    pub(crate) plan: Arc<LoadPlan>,
    pub(crate) work: Arc<Work>,
    pub(crate) objects: Objects,
}

/// A thread that is ready for the load.
pub(crate) struct ClientThread {
    /// The keys that the thread could not store before the load.
    pub(crate) missing: oneshot::Receiver<Missing>,
    begin: oneshot::Sender<Arc<Pace>>,
    thread: JoinHandle<Result<Tally, Failure>>,
}

impl ClientThread {
    /// Starts thread `number`, which stores missing keys and then waits.
    pub(crate) fn start(share: Share, number: usize) -> Result<Self, Failure> {
        let (filled, missing) = oneshot::channel();
        let (begin, begun) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name(format!("bench-{number}"))
            .spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build()
                    .map_err(no_thread)?;
                Ok(runtime.block_on(share.run(number, filled, begun)))
            })
            .map_err(no_thread)?;
        Ok(Self { missing, begin, thread })
    }

    /// Starts the thread's part of the load.
    pub(crate) fn begin(self, pace: Arc<Pace>) -> Running {
        // If the thread has ended early, joining it reports that.
        let _ = self.begin.send(pace);
        Running(self.thread)
    }
}

fn no_thread(error: std::io::Error) -> Failure {
    Failure::new(format!("can't start threads: {error}"))
}

/// A thread that is sending its part of the load.
pub(crate) struct Running(JoinHandle<Result<Tally, Failure>>);

impl Running {
    pub(crate) async fn tally(self) -> Result<Tally, Failure> {
        let joined = tokio::task::spawn_blocking(|| self.0.join()).await;
        match joined {
            Ok(Ok(tally)) => tally,
            _ => Err(Failure::new("a thread ended early")),
        }
    }
}

impl Share {
    async fn run(
        self,
        number: usize,
        filled: oneshot::Sender<Missing>,
        begun: oneshot::Receiver<Arc<Pace>>,
    ) -> Tally {
        let plan = self.plan.clone();
        let numbers = (number..plan.conns.get()).step_by(plan.threads.get());
        match &plan.targets {
            Targets::Http(endpoints) => {
                let protocol = |number: usize| {
                    HttpProtocol::new(
                        endpoints[number % endpoints.len()].clone(),
                        self.objects.clone(),
                    )
                };
                self.drive(numbers, protocol, filled, begun).await
            }
            Targets::Resp(targets) => {
                let protocol = |number: usize| {
                    let address = targets.addresses[number % targets.addresses.len()].clone();
                    RespProtocol::new(address, targets, self.objects.clone())
                };
                self.drive(numbers, protocol, filled, begun).await
            }
            Targets::Native(endpoints, key) => {
                let mut options =
                    RingOptions::new(endpoints[0].clone()).with_key(Some(key.clone()));
                options.endpoints = endpoints.clone();
                let client = RingClient::new(options);
                let protocol = |_| NativeProtocol::new(client.clone(), self.objects.clone());
                self.drive(numbers, protocol, filled, begun).await
            }
        }
    }

    async fn drive<D: Protocol>(
        &self,
        numbers: impl Iterator<Item = usize>,
        protocol: impl Fn(usize) -> D,
        filled: oneshot::Sender<Missing>,
        begun: oneshot::Receiver<Arc<Pace>>,
    ) -> Tally {
        let clock = MachineClock::default();
        let worker = |number: usize| {
            let worker =
                Worker::new(self.work.clone(), protocol(number), clock.clone(), number as u64);
            (number, worker)
        };
        let mut workers: Vec<_> = numbers.map(worker).collect();
        if self.fill(&mut workers, filled).await.is_break() {
            return Tally::default();
        }
        // The load was never started, because of an error that is reported elsewhere.
        let Ok(pace) = begun.await else { return Tally::default() };
        let running = workers.into_iter().map(|(_, worker)| worker.run(pace.clone()));
        let tallies = tokio::select! {
            biased;
            tallies = join_all(running) => tallies,
            never = clock.run() => match never {},
        };
        let mut whole = Tally::default();
        for tally in &tallies {
            whole.absorb(tally);
        }
        whole
    }

    async fn fill<D: Protocol>(
        &self,
        workers: &mut [(usize, Worker<D, MachineClock>)],
        filled: oneshot::Sender<Missing>,
    ) -> ControlFlow<()> {
        let mut missing = Missing::default();
        if self.plan.fill {
            let keys = |number: usize| {
                (number as u32..self.plan.keys.get()).step_by(self.plan.conns.get())
            };
            let filling = workers.iter_mut().map(|(number, worker)| worker.fill(keys(*number)));
            missing = join_all(filling).await.into_iter().fold(missing, Missing::and);
        }
        match filled.send(missing) {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    }
}
