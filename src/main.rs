//! `stator`: the server, the client and the demo in one binary.

mod bench;
mod cli;
mod commands;
mod config;
mod connection;
mod demo;
mod failure;
mod key_format;
mod logs;
mod open_files;
mod output;
mod panics;
mod private_files;
mod prompt;
mod signals;
mod traces;

use std::process::ExitCode;

/// Replaces libc's allocator, which is slow at cross-thread frees. Those are frequent, because the store
/// writer frees memory that the shards allocated.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match commands::run(cli::parse(std::env::args_os())) {
        Ok(exit) => exit.into(),
        Err(error) => failure::report(&error),
    }
}
