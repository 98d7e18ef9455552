//! How traffic and capacity scale with the number of nodes.
//!
//! [`gossip`] measures an idle cluster's traffic by message kind (section 4.8 of the paper; 6.6 concedes that
//! full membership "does not scale to tens of thousands of nodes"). [`capacity`] computes each node's work
//! per request, and the resulting throughput of a cluster (4.3, 6.2).
//!
//! | module | contents |
//! | --- | --- |
//! | [`cluster`] | production's membership machines under virtual time, in steady state |
//! | [`traffic`] | counting messages as they would be sent: encoded, framed, encrypted |
//! | [`gossip`] | the study of steady state |
//! | [`work`] | each node's work per request |
//! | [`capacity`] | the study of load |

pub mod capacity;
pub mod cluster;
pub mod command;
pub mod gossip;
pub mod traffic;
pub mod work;

#[cfg(test)]
mod tests;
