//! Load configuration.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use stator_client::{ClientKey, Credentials, Endpoint, Tls};

use crate::keys::Distribution;
use crate::mix::{Mix, ValueSize};

/// The protocol and server addresses to use. The address list is never empty.
#[derive(Clone, Debug)]
pub enum Targets {
    /// The nodes' HTTP APIs.
    Http(Vec<Endpoint>),
    Resp(RespTargets),
    /// The native protocol. The client discovers the rest of the cluster from these endpoints.
    Native(Vec<Endpoint>, ClientKey),
}

/// Redis-protocol servers and their connection options.
#[derive(Clone, Debug)]
pub struct RespTargets {
    /// `host:port`
    pub addresses: Vec<String>,
    pub dbnum: u8,
    /// How many replicas must have a value before its SET counts as done.
    pub wait: Option<NonZeroU32>,
    /// Whether the replicas and the primary must also have synced the value to disk (`WAITAOF`).
    pub wait_aof: bool,
    /// `None` for plaintext connections.
    pub tls: Option<Tls>,
    /// `None` if the servers don't require authentication.
    pub credentials: Option<Credentials>,
}

/// A load: what to send, where, how fast and for how long.
#[derive(Clone, Debug)]
pub struct LoadPlan {
    pub targets: Targets,
    /// The bucket for all objects, if the protocol has buckets.
    pub bucket: String,
    /// The number of connections. Each has one batch in flight at a time.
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
    /// Requests per second, or `None` for a closed loop.
    pub rate: Option<NonZeroU32>,
    pub warm_up: Duration,
    pub duration: Duration,
    /// The interval that each point of the time series covers.
    pub slot: Duration,
}
