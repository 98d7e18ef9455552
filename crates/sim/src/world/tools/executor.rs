//! Runs the tools' futures. They never borrow the world, but hand it jobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, LocalBoxFuture, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use stator_core::time::Instant;
use tokio::sync::oneshot;

use crate::event::Event;
use crate::rng::Rng;
use crate::world::World;

type Job = Box<dyn FnOnce(&mut World) + Send>;

pub(super) struct Executor {
    terminal: Terminal,
    tasks: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    jobs: BTreeMap<u64, Job>,
    last_job: u64,
}

/// The operator's machine.
#[derive(Clone)]
pub(super) struct Terminal(Arc<Shared>);

struct Shared {
    inbox: Mutex<Inbox>,
    is_woken: AtomicBool,
}

struct Inbox {
    now: Instant,
    rng: Rng,
    jobs: Vec<(Duration, Job)>,
    tasks: Vec<BoxFuture<'static, ()>>,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
    }
}

impl Executor {
    pub(super) fn new(rng: Rng) -> Self {
        let inbox = Inbox { now: Instant::default(), rng, jobs: Vec::new(), tasks: Vec::new() };
        let shared = Shared { inbox: Mutex::new(inbox), is_woken: AtomicBool::new(false) };
        Self {
            terminal: Terminal(Arc::new(shared)),
            tasks: FuturesUnordered::new(),
            jobs: BTreeMap::new(),
            last_job: 0,
        }
    }

    pub(super) fn terminal(&self) -> Terminal {
        self.terminal.clone()
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.tasks.push(task.boxed_local());
        Arc::clone(&self.terminal.0).wake();
    }

    pub(super) fn stop(&mut self) {
        self.tasks.clear();
        self.jobs.clear();
    }

    /// Polls the woken tasks until all wait. Returns the numbers of their new jobs, with their delays.
    fn poll(&mut self, now: Instant) -> Vec<(Duration, u64)> {
        let shared = Arc::clone(&self.terminal.0);
        let mut scheduled = Vec::new();
        while shared.is_woken.swap(false, Ordering::Relaxed) {
            shared.inbox.lock().now = now;
            let waker = Waker::from(Arc::clone(&shared));
            let mut context = Context::from_waker(&waker);
            while self.tasks.poll_next_unpin(&mut context) == Poll::Ready(Some(())) {}
            let mut inbox = shared.inbox.lock();
            inbox.tasks.drain(..).for_each(|task| self.spawn(task));
            for (delay, job) in inbox.jobs.drain(..) {
                self.last_job += 1;
                self.jobs.insert(self.last_job, job);
                scheduled.push((delay, self.last_job));
            }
        }
        scheduled
    }
}

impl Terminal {
    pub(super) fn now(&self) -> Instant {
        self.0.inbox.lock().now
    }

    pub(super) fn rng(&self) -> MappedMutexGuard<'_, Rng> {
        MutexGuard::map(self.0.inbox.lock(), |inbox| &mut inbox.rng)
    }

    pub(super) fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.inbox.lock().tasks.push(task);
    }

    /// Hands the world a job, which may answer later. Returns `None` if it drops the sender instead.
    pub(super) fn submit<T, F>(&self, delay: Duration, job: F) -> BoxFuture<'static, Option<T>>
    where
        T: Send + 'static,
        F: FnOnce(&mut World, oneshot::Sender<T>) + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.0.inbox.lock().jobs.push((delay, Box::new(move |world| job(world, sender))));
        receiver.map(Result::ok).boxed()
    }

    pub(super) async fn in_world<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut World) -> T + Send + 'static,
    ) -> T {
        let output = self.submit(Duration::ZERO, |world, sender| _ = sender.send(job(world)));
        output.await.expect("a job is dropped only with its task")
    }

    pub(super) fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.submit(duration, |_, sender| _ = sender.send(())).map(drop).boxed()
    }

    pub(super) fn sleep_up_to(&self, max: Duration) -> BoxFuture<'static, ()> {
        let duration = self.rng().duration(Duration::ZERO, max);
        self.sleep(duration)
    }

    pub(super) async fn timeout<T>(
        &self,
        duration: Duration,
        work: BoxFuture<'static, Option<T>>,
    ) -> Option<T> {
        match select(work, self.sleep(duration)).await {
            Either::Left((output, _)) => output,
            Either::Right(_) => None,
        }
    }
}

impl World {
    pub(in crate::world) fn poll_tools(&mut self) {
        let Some(tools) = &mut self.tools else { return };
        for (delay, job) in tools.executor.poll(self.now) {
            self.schedule(delay, Event::ToolJob(job));
        }
    }

    pub(in crate::world) fn run_tool_job(&mut self, number: u64) {
        if let Some(job) = self.tools.as_mut().and_then(|tools| tools.executor.jobs.remove(&number))
        {
            job(self);
        }
    }
}
