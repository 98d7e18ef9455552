//! What to send, where, how fast and for how long.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use stator_client::{ClientKey, Credentials, Endpoint, Tls};

use crate::keys::Distribution;
use crate::mix::{Mix, ValueSize};

/// The protocol and addresses that the load uses; each list has at least one entry.
#[derive(Clone, Debug)]
pub enum Targets {
    /// The nodes' HTTP APIs.
    Http(Vec<Endpoint>),
    Resp(RespTargets),
    /// Native connections to all nodes of the cluster to which these belong.
    Native(Vec<Endpoint>, ClientKey),
}

/// Servers with the Redis protocol, and options for them.
#[derive(Clone, Debug)]
pub struct RespTargets {
    /// `host:port`
    pub addresses: Vec<String>,
    pub dbnum: u8,
    /// How many replicas must have a value before its SET counts as done.
    pub wait: Option<NonZeroU32>,
    /// Whether they and the primary must also have synced it.
    pub waits_for_disks: bool,
    /// None for connections that are not encrypted.
    pub tls: Option<Tls>,
    /// None for servers that answer anybody.
    pub credentials: Option<Credentials>,
}

/// A load: what to send, where, how fast and for how long.
#[derive(Clone, Debug)]
pub struct LoadPlan {
    pub targets: Targets,
    /// The bucket for all objects, if the protocol has buckets.
    pub bucket: String,
    /// The number of connections, each with one batch at a time.
    pub conns: NonZeroUsize,
    /// The number of requests in a batch.
    pub pipeline: NonZeroUsize,
    pub threads: NonZeroUsize,
    pub value_size: ValueSize,
    pub keys: NonZeroU32,
    pub prefix: String,
    pub distribution: Distribution,
    pub zipf_exponent: f64,
    pub mix: Mix,
    pub fill: bool,
    /// Requests a second; if absent, as many as are answered.
    pub rate: Option<NonZeroU32>,
    pub warm_up: Duration,
    pub duration: Duration,
    /// The length of time that each point in the figures over time stands for.
    pub slot: Duration,
}
