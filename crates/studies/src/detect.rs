//! Measures the failure detector under heavy-tailed delays: how soon it detects a dead peer, and how often it
//! suspects a live one.
//!
//! In the paper (4.8.3), failure is a local notion that only affects routing (rule 18, failure detection). A
//! false alarm costs hints and detours but never data, and late detection costs timeouts. The metrics follow
//! Chen, Toueg and Aguilera, "On the Quality of Service of Failure Detectors" (2002): *detection time*, from
//! a crash to permanent suspicion; *mistake rate*, false alarms per hour of one node watching one live peer
//! (a peer-hour); and *mistake duration*.
//!
//! The study runs the full production state machine ([`stator_core::membership::Membership`]): heartbeats,
//! echoes, phi in both directions, and gossip. The network ([`links`]) is simulated, with delays from a named
//! distribution ([`delays`]). Silence is the only failure signal, which is the worst case. In production, a
//! broken connection or a request timeout raises suspicion immediately; here there are no requests and no
//! connection errors.
//!
//! | module | contents |
//! | --- | --- |
//! | [`delays`] | the distributions |
//! | [`links`] | the network: loss, order, cuts |
//! | [`cluster`] | the machines under virtual time |
//! | [`verdicts`] | which peers each node considers down, and since when |
//! | [`run`] | one seed: a quiet time, deaths, one-way cuts |
//! | [`stats`] | the results and their percentiles |
//! | [`study`] | all thresholds, distributions and rates of loss, over many seeds |

pub mod cluster;
pub mod delays;
pub mod links;
pub mod run;
pub mod stats;
pub mod study;
pub mod verdicts;

#[cfg(test)]
mod tests;
