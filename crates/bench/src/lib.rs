//! The load generator behind `stator bench`. It measures request latency and the servers' CPU time, disk I/O
//! and memory usage. It is purely a client and doesn't depend on server code.
//!
//! ```text
//! plan     what to send, where and how fast  mix      which operations, and how large
//! load     fill, warm up, measure            client   a thread with its connections
//! pace     when requests are due             worker   one connection's loop
//! keys     which keys, and how popular       ledger   contexts of earlier puts
//! protocol HTTP, Redis and native clients    servers  /proc, and the nodes' metrics
//! tally    latencies, total and over time    plot     charts of the latencies
//! ```
//!
//! [`measure`] runs a load of fixed length. [`BackgroundLoad`] runs the same workers until it is stopped.
//!
//! Invariant: the client must not be the bottleneck. Each thread has its own connections, random generators
//! and histograms, and recording a latency doesn't allocate.

mod background;
mod client;
mod clock;
mod keys;
mod ledger;
mod load;
mod mix;
mod pace;
mod plan;
pub mod plot;
mod progress;
mod protocol;
mod servers;
mod tally;
mod worker;

pub use background::{BackgroundLoad, BackgroundPlan};
pub use keys::Distribution;
pub use load::{Measurement, all_failed_error, measure};
pub use mix::{Mix, ValueSize};
pub use plan::{LoadPlan, RespTargets, Targets};
pub use progress::LoadProgress;
pub use protocol::{CausalProtocol, NOT_FOUND};
pub use servers::{DiskIo, ProcessUsage, ResourceUsage, Servers};
pub use tally::{ErrorKind, Slot, Tally};
