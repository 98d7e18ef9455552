//! Tests the APIs over a real loopback socket, against a fake node that records requests. HTTP is tested
//! here, the Redis protocol in `resp`, and the native protocol in `native`.

mod abandoned;
mod bad_input;
mod batch;
mod bucket;
mod client;
mod cluster;
mod connection;
mod console;
mod end_mark;
mod fake;
mod gate;
mod guard;
mod hostile;
mod listing;
mod locate;
mod metrics;
mod native;
mod node;
#[cfg(feature = "schema")]
mod openapi;
mod reading;
mod replica;
mod request_ids;
mod resp;
mod single_node;
mod staleness;
mod stored;
mod top;
mod uploads;
mod writing;
