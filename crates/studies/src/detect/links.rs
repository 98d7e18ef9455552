//! The network between the machines: one link for each ordered pair, as in production
//! (`docs/internals/decisions/0002-one-way-links.md`).
//!
//! Unlike with TCP, which would retransmit, a lost frame is lost permanently. Loss is therefore harsher than
//! in production, and retransmissions are modelled by the heavy-tailed delays.

use std::time::Duration;

use stator_core::time::Instant;

use super::delays::{Delays, StallPattern};
use stator_sim::rng::{Chance, Rng};

/// The network's parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// The distribution of frame delays.
    pub delays: Delays,
    /// The percentage of frames that are lost.
    pub lost_percent: u32,
    /// Whether frames can be reordered.
    pub order: Order,
}

/// The delivery order of frames on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// In send order, as on one connection: a late frame delays all later ones.
    Fifo,
    /// Each frame arrives after its own delay, like a datagram.
    Unordered,
}

#[derive(Debug)]
pub struct Links {
    network: Network,
    nodes: usize,
    links: Vec<Link>,
    rng: Rng,
}

#[derive(Clone, Debug, Default)]
struct Link {
    last_arrival: Instant,
    cut: bool,
    /// The start and end of the current or next stall.
    stall: Option<(Instant, Instant)>,
}

impl Links {
    /// Creates working links between all pairs of `nodes` nodes.
    pub fn new(network: Network, nodes: usize, rng: Rng) -> Self {
        Self { network, nodes, links: vec![Link::default(); nodes * nodes], rng }
    }

    /// Returns the arrival time of a frame sent now, or `None` if it is lost.
    pub fn send(&mut self, now: Instant, from: usize, to: usize) -> Option<Instant> {
        let link = &mut self.links[from * self.nodes + to];
        let lost = self.rng.roll(Chance::percent(self.network.lost_percent));
        let delay = self.network.delays.sample(&mut self.rng);
        let stalls = self.network.delays.stalls();
        let departure = stalls.map_or(now, |pattern| link.departure(now, pattern, &mut self.rng));
        if lost || link.cut {
            return None;
        }
        let mut arrival = departure.after(delay);
        if self.network.order == Order::Fifo {
            arrival = arrival.max(link.last_arrival);
            link.last_arrival = arrival;
        }
        Some(arrival)
    }

    /// Drops all future frames in this direction. Frames in flight still arrive.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.links[from * self.nodes + to].cut = true;
    }

    /// Restores a cut link.
    pub fn heal(&mut self, from: usize, to: usize) {
        self.links[from * self.nodes + to].cut = false;
    }

    /// Resets a starting node's links, so that new frames don't queue behind old ones.
    pub fn connect(&mut self, node: usize) {
        for peer in 0..self.nodes {
            self.links[node * self.nodes + peer].last_arrival = Instant::default();
            self.links[peer * self.nodes + node].last_arrival = Instant::default();
        }
    }
}

impl Link {
    /// Returns when a frame sent now departs: immediately, or at the end of the current stall.
    fn departure(&mut self, now: Instant, pattern: StallPattern, rng: &mut Rng) -> Instant {
        loop {
            let (start, end) = match self.stall {
                Some(stall) if now < stall.1 => stall,
                previous => {
                    let last = previous.map_or(Instant::default(), |(_, end)| end);
                    let start = last.after(rng.exponential(pattern.mean_interval));
                    let duration: Duration = rng.duration(pattern.min, pattern.max);
                    self.stall = Some((start, start.after(duration)));
                    continue;
                }
            };
            return if now < start { now } else { end };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDEAL: Network =
        Network { delays: Delays::Constant, lost_percent: 0, order: Order::Fifo };

    fn at(seconds: u64) -> Instant {
        Instant::from_micros(seconds * 1_000_000)
    }

    /// Sends 10,000 frames, 100 ms apart, and returns their arrival times.
    fn arrivals(network: Network) -> Vec<Option<Instant>> {
        let mut links = Links::new(network, 2, Rng::from_seed(1));
        let sent = (0..10_000).map(|n| Instant::from_micros(n * 100_000));
        sent.map(|now| links.send(now, 0, 1)).collect()
    }

    #[test]
    fn only_fifo_links_preserve_order() {
        let pareto = Network { delays: Delays::Pareto, ..IDEAL };
        assert!(arrivals(pareto).is_sorted());
        assert!(!arrivals(Network { order: Order::Unordered, ..pareto }).is_sorted());
    }

    #[test]
    fn loss_matches_configured_rate() {
        let lost = |percent| {
            let arrivals = arrivals(Network { lost_percent: percent, ..IDEAL });
            arrivals.iter().filter(|arrival| arrival.is_none()).count()
        };
        assert_eq!(lost(0), 0);
        assert!((900..1100).contains(&lost(10)));
        assert_eq!(lost(100), 10_000);
    }

    #[test]
    fn cut_is_directional_and_can_be_healed() {
        let mut links = Links::new(IDEAL, 2, Rng::from_seed(1));
        links.cut(0, 1);
        assert_eq!(links.send(at(1), 0, 1), None);
        assert!(links.send(at(1), 1, 0).is_some());
        links.heal(0, 1);
        assert!(links.send(at(2), 0, 1).is_some());
    }

    #[test]
    fn stalled_frames_depart_together() {
        let arrivals = arrivals(Network { delays: Delays::Bursts, ..IDEAL });
        let late = arrivals.iter().enumerate().filter(|(n, arrival)| {
            let sent = Instant::from_micros(*n as u64 * 100_000);
            arrival.is_some_and(|arrival| arrival.since(sent) > Duration::from_millis(1))
        });
        // 1,000 s with a 3 s stall every 63 s: about 480 frames.
        let late = late.count();
        assert!((250..750).contains(&late), "{late}");
        let simultaneous = arrivals.windows(2).filter(|pair| pair[0] == pair[1]).count();
        assert!(simultaneous > late / 2, "{simultaneous} of {late}");
    }
}
