//! Runs complete nodes in one process, with real threads, loopback sockets and temporary directories.

mod clients;
mod cluster;
mod damage;
mod lifecycle;
mod log;
mod lost_log;
mod offline;
mod peer_port;
mod relay;
mod rig;
mod start_errors;
mod upgrade;
