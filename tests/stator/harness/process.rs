//! The binary as a command, and ports for it.

use std::net::TcpListener;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// Where blocks of ports begin: below the range from which the system gives ports to outgoing
/// connections, so that a node that was killed finds its port free when it starts again.
const FIRST: u16 = 12_000;
const BLOCKS: u16 = 180;
const BLOCK: u16 = 100;

/// Ports in a row. Their first is kept open, so that no other run on this machine takes the others.
struct Block {
    claim: TcpListener,
    used: u16,
}

/// Those of this process, the newest last.
static CLAIMED: Mutex<Vec<Block>> = Mutex::new(Vec::new());

impl Block {
    fn claim() -> Self {
        let begin = usize::from(std::process::id() as u16 % BLOCKS);
        let mut blocks = (0..BLOCKS).cycle().skip(begin).take(usize::from(BLOCKS));
        let claim = blocks.find_map(|block| bind(FIRST + block * BLOCK));
        Self { claim: claim.expect("a block of ports is free"), used: 1 }
    }

    fn take(&mut self, span: u16) -> u16 {
        let first = self.claim.local_addr().expect("it is bound").port() + self.used;
        self.used += span;
        first
    }
}

fn bind(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

/// The first of `span` ports in a row that nobody listens on now.
pub(crate) fn free_ports(span: u16) -> u16 {
    let mut claimed = CLAIMED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if claimed.last().is_none_or(|block| block.used + span > BLOCK) {
            claimed.push(Block::claim());
        }
        let first = claimed.last_mut().expect("one was claimed").take(span);
        if (first..first + span).all(|port| bind(port).is_some()) {
            return first;
        }
    }
}

/// The binary with these arguments, without the settings that this process's own environment may hold.
pub(crate) fn stator(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_stator"));
    command.args(arguments);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("STATOR_") {
            command.env_remove(name);
        }
    }
    command
}

/// The same command, from a shell that has run `setup`.
pub(crate) fn behind(setup: &str, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{setup}; exec \"$0\" \"$@\""));
    shell.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}
