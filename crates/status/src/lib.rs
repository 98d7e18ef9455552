//! Turns the state of a node into the documents that operators see, and judges a cluster by them. The server, the
//! commands and the simulator share this code, which uses only the client's types.
//!
//! ```text
//! node, ages                    one node's report
//! cluster, regions, bucket      the cluster as one node sees it
//! fault_tolerance, availability the losses that it survives, and the requests that fail
//! repairs                       the members whose hints and repairs are pending
//! rescue                        the response to a removed node's row
//! survey                        the reports of all members, and their health
//! ```

pub mod ages;
pub mod availability;
pub mod bucket;
pub mod cluster;
pub mod fault_tolerance;
pub mod member_state;
pub mod node;
pub mod regions;
pub mod repairs;
pub mod rescue;
pub mod survey;
