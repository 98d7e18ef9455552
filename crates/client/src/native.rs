//! The ring-aware native client (client-driven coordination, section 5 of the paper).
//!
//! ```text
//! link       one connection to one node, with concurrent calls matched to responses by id
//! pool       one link per node, opened on demand
//! topology   the client's view of the ring: each key's nodes and their addresses
//! discovery  fetches the topology from nodes, bootstrapping through the HTTP endpoints
//! latency    per-node latency, and the delay before a read is hedged
//! order      ranks the nodes for a key
//! inner      state shared by a client's clones
//! run        runs one request: attempts, hedges, deadline and safe retries
//! convert    converts requests and responses to and from this crate's types
//! failure    converts errors, and decides whether to retry on another node
//! ```
//!
//! A write is resent only if it is known not to have been applied. Otherwise its outcome is indeterminate,
//! and the client never retries it on its own (rule 9, three outcomes).

pub(crate) mod convert;
pub(crate) mod discovery;
pub(crate) mod failure;
pub(crate) mod inner;
pub(crate) mod latency;
pub(crate) mod link;
pub(crate) mod order;
pub(crate) mod pool;
pub(crate) mod run;
pub(crate) mod topology;
