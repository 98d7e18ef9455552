//! Injects process and link faults, possibly overlapping, on a schedule derived from the seed.
//!
//! The fault model allows destroying fewer than `dw` durable copies of a write. SIGKILL destroys none, since
//! nothing is acknowledged before its sync, so any number of nodes may be killed at once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use stator_sim::rng::{Chance, Rng};

use super::cluster::{ChaosCluster, NODES};
use super::liveness::Liveness;
use super::network::{LinkState, Route};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// SIGKILL, followed by a restart.
    Kill,
    /// SIGKILL of all nodes, as in a power failure.
    KillAll,
    /// SIGSTOP, and SIGCONT some time later.
    Stop,
    /// Links close their connections and refuse new ones.
    Cut,
    /// Links stay connected but deliver nothing.
    Silence,
    /// A node's outgoing links are silenced, and then all its connections are closed. It executes requests,
    /// but its responses are lost.
    Mute,
    /// Links delay all traffic.
    Slow,
}

impl Fault {
    pub(super) const ALL: [Self; 7] =
        [Self::Kill, Self::KillAll, Self::Stop, Self::Cut, Self::Silence, Self::Mute, Self::Slow];

    /// The label for this fault's count in summaries.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kills",
            Self::KillAll => "kills of all",
            Self::Stop => "stops",
            Self::Cut => "cuts",
            Self::Silence => "silences",
            Self::Mute => "mutings",
            Self::Slow => "slowdowns",
        }
    }
}

/// The action that ends a fault.
enum Undo {
    Restart(usize),
    Continue(usize),
    Open(Vec<Route>),
    /// Like `Open`, but first closes the connections of these links and of their reverse links.
    Close(Vec<Route>),
}

/// How long `Undo::Close` keeps links cut, to give the proxies time to close their connections.
const CLOSE_DELAY: Duration = Duration::from_millis(20);

pub(super) struct Adversary<'a> {
    cluster: &'a mut ChaosCluster,
    liveness: &'a Liveness,
    rng: Rng,
    /// The mean time between faults.
    mean_interval: Duration,
    /// The fault kinds that must be injected before any kind repeats.
    remaining_kinds: Vec<Fault>,
    undo: Vec<(Instant, Undo)>,
    /// The links that currently have a fault.
    broken: Vec<Route>,
    /// How often each kind was injected.
    injected: BTreeMap<Fault, u64>,
}

/// The maximum number of nodes that `Fault::Kill` and `Fault::Stop` may take down at once.
const MAX_NODES_DOWN: usize = 2;

impl<'a> Adversary<'a> {
    pub(super) fn new(cluster: &'a mut ChaosCluster, liveness: &'a Liveness, mut rng: Rng) -> Self {
        let mean_interval = rng.duration(Duration::from_millis(500), Duration::from_millis(1200));
        let (remaining_kinds, undo, broken) = (Vec::new(), Vec::new(), Vec::new());
        let injected = BTreeMap::new();
        Self { cluster, liveness, rng, mean_interval, remaining_kinds, undo, broken, injected }
    }

    /// Injects faults for `duration`, then undoes them all. Returns the count of each kind.
    pub(super) fn run(mut self, duration: Duration) -> BTreeMap<Fault, u64> {
        let end = Instant::now() + duration;
        let mut next_fault_at = Instant::now();
        while Instant::now() < end {
            self.undo_due(Instant::now());
            if Instant::now() >= next_fault_at {
                self.assert_no_crashes();
                self.inject();
                next_fault_at = Instant::now()
                    + self.rng.exponential(self.mean_interval).min(Duration::from_secs(3));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        self.undo_due(Instant::now() + Duration::from_hours(1));
        self.assert_no_crashes();
        self.injected
    }

    /// Asserts that no node has exited on its own.
    fn assert_no_crashes(&mut self) {
        for node in self.liveness.running() {
            self.cluster.node(node).assert_running();
        }
    }

    fn inject(&mut self) {
        if self.remaining_kinds.is_empty() {
            self.remaining_kinds = Fault::ALL.to_vec();
        }
        let kind = self.remaining_kinds.swap_remove(self.rng.index(self.remaining_kinds.len()));
        let length = self.rng.pareto(Duration::from_millis(300), Duration::from_secs(5));
        let ends_at = Instant::now() + length;
        let is_injected = match kind {
            Fault::Kill => self.kill(ends_at),
            Fault::KillAll => self.kill_all(ends_at),
            Fault::Stop => self.stop(ends_at),
            Fault::Cut => self.break_links(LinkState::Cut, ends_at),
            Fault::Silence => self.break_links(LinkState::Silent, ends_at),
            Fault::Mute => self.mute(ends_at),
            Fault::Slow => {
                let max_delay = Duration::from_millis(1500);
                let delay = self.rng.pareto(Duration::from_millis(20), max_delay);
                self.break_links(LinkState::Slow(delay), ends_at)
            }
        };
        if is_injected {
            *self.injected.entry(kind).or_default() += 1;
        } else {
            self.remaining_kinds.push(kind);
        }
    }

    /// Picks a running node, unless too many are already down.
    fn pick_victim(&mut self) -> Option<usize> {
        let running = self.liveness.running();
        if running.len() <= NODES - MAX_NODES_DOWN {
            return None;
        }
        Some(*self.rng.pick(&running))
    }

    fn kill(&mut self, ends_at: Instant) -> bool {
        let Some(node) = self.pick_victim() else { return false };
        self.kill_one(node, ends_at);
        true
    }

    fn kill_all(&mut self, ends_at: Instant) -> bool {
        let running = self.liveness.running();
        if running.len() < NODES {
            return false;
        }
        // Signal all nodes before waiting for any, so that they die almost simultaneously.
        for &node in &running {
            self.cluster.node(node).signal(Signal::KILL);
        }
        for node in running {
            self.kill_one(node, ends_at);
        }
        true
    }

    fn kill_one(&mut self, node: usize, ends_at: Instant) {
        self.liveness.mark_down(node);
        self.cluster.node(node).kill();
        self.undo.push((ends_at, Undo::Restart(node)));
    }

    fn stop(&mut self, ends_at: Instant) -> bool {
        let Some(node) = self.pick_victim() else { return false };
        self.liveness.mark_down(node);
        self.cluster.node(node).signal(Signal::STOP);
        self.undo.push((ends_at, Undo::Continue(node)));
        true
    }

    fn break_links(&mut self, link: LinkState, ends_at: Instant) -> bool {
        let routes = self.pick_routes();
        let routes = self.break_healthy(routes, link);
        let is_injected = !routes.is_empty();
        self.undo.push((ends_at, Undo::Open(routes)));
        is_injected
    }

    fn mute(&mut self, ends_at: Instant) -> bool {
        let from = self.rng.index(NODES);
        let others = (0..NODES).filter(|&to| to != from);
        let routes =
            self.break_healthy(others.map(|to| Route { from, to }).collect(), LinkState::Silent);
        let is_injected = !routes.is_empty();
        self.undo.push((ends_at, Undo::Close(routes)));
        is_injected
    }

    /// Applies a fault to the `routes` that don't have one yet, and returns those.
    fn break_healthy(&mut self, mut routes: Vec<Route>, link: LinkState) -> Vec<Route> {
        routes.retain(|route| !self.broken.contains(route));
        for &route in &routes {
            self.cluster.network.set(route, link);
        }
        self.broken.extend(&routes);
        routes
    }

    /// Picks one link, both directions of a pair, all links into a node, all links of a node, or a network
    /// partition.
    fn pick_routes(&mut self) -> Vec<Route> {
        let a = self.rng.index(NODES);
        let b = (a + 1 + self.rng.index(NODES - 1)) % NODES;
        let shape = self.rng.below(5);
        let both_ways = self.rng.roll(Chance::percent(70));
        let is_selected = move |from: usize, to: usize| match shape {
            0 => from == a && to == b,
            1 => (from == a && to == b) || (from == b && to == a),
            2 => to == a,
            3 => to == a || from == a,
            _ => {
                let is_minority = |node| node == a || node == b;
                (is_minority(from) && !is_minority(to))
                    || (both_ways && is_minority(to) && !is_minority(from))
            }
        };
        let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| Route { from, to }));
        pairs.filter(|route| route.from != route.to && is_selected(route.from, route.to)).collect()
    }

    /// Undoes the faults that are due to end by `now`.
    fn undo_due(&mut self, now: Instant) {
        let (due, pending): (Vec<_>, Vec<_>) = self.undo.drain(..).partition(|(at, _)| *at <= now);
        self.undo = pending;
        for (_, undo) in due {
            match undo {
                Undo::Restart(node) => {
                    self.cluster.node(node).start(&[]);
                    self.liveness.mark_up(node);
                }
                Undo::Continue(node) => {
                    self.cluster.node(node).signal(Signal::CONT);
                    self.liveness.mark_up(node);
                }
                Undo::Open(routes) => self.open(&routes),
                Undo::Close(routes) => self.close(routes),
            }
        }
    }

    fn open(&mut self, routes: &[Route]) {
        self.broken.retain(|route| !routes.contains(route));
        for &route in routes {
            self.cluster.network.set(route, LinkState::Open);
        }
    }

    fn close(&mut self, mut routes: Vec<Route>) {
        let reverse = routes.iter().map(|route| Route { from: route.to, to: route.from }).collect();
        let reverse = self.break_healthy(reverse, LinkState::Cut);
        for &route in &routes {
            self.cluster.network.set(route, LinkState::Cut);
        }
        std::thread::sleep(CLOSE_DELAY);
        routes.extend(reverse);
        self.open(&routes);
    }
}
