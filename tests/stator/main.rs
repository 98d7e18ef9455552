//! The product end to end: real processes of the `stator` binary on loopback, driven as users
//! drive them, by the command line and by raw HTTP.
//!
//! Each test has nodes of its own, on ports and in directories of its own; they end with it.

mod abandoned;
mod architecture;
mod backup;
mod bad_input;
mod bad_start;
mod bench;
mod buckets;
mod changes;
mod chaos;
mod collections;
mod commands;
mod conflicts;
mod console;
mod credential_files;
mod crowd;
mod demo;
mod durability;
mod endpoints;
mod file_modes;
mod files;
mod guarded;
mod guides;
mod harness;
mod joining;
mod json_lines;
mod layers;
mod lifecycle;
mod limits;
mod locks;
mod metrics;
mod native;
mod objects;
mod operate;
mod packages;
mod privacy;
mod pubsub;
mod ready;
mod records;
mod redis;
mod redis_import;
mod replicas;
mod rescue;
mod restore;
mod rights;
mod s3;
mod sentinel;
mod snapshots;
mod stored;
mod strong;
mod surroundings;
mod tls;
#[cfg(feature = "otlp")]
mod traces;
mod transactions;
mod types;
mod upgrade;
mod users;
