//! End-to-end tests: real `stator` processes on loopback, driven through the command line and raw HTTP.
//!
//! Tests either use `Cluster::shared` or start their own nodes, with separate ports and directories, and stop
//! them at the end.

mod abandoned;
mod architecture;
mod backup;
mod bad_input;
mod bad_start;
mod bench;
mod buckets;
mod changes;
mod chaos;
mod client;
mod collections;
mod commands;
mod conflicts;
mod connections;
mod console;
mod credential_files;
mod disaster;
mod durability;
mod endpoints;
mod environment;
mod fencing;
mod file_modes;
mod files;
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
mod overload;
mod packages;
mod permissions;
mod privacy;
mod pubsub;
mod ranges;
mod ready;
mod records;
mod redis;
mod redis_import;
mod regions;
mod replicas;
mod rescue;
mod restore;
mod s3;
mod sentinel;
mod snapshots;
mod stored;
mod strangers;
mod strong;
mod tls;
#[cfg(feature = "otlp")]
mod traces;
mod transactions;
mod types;
mod upgrade;
mod users;
