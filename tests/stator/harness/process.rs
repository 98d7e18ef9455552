//! Builds commands for the `stator` binary, and allocates ports.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use parking_lot::Mutex;

/// The start of the first `PortBlock`. All blocks lie below the ephemeral port range, so that a killed node's
/// ports are still free when it restarts.
const FIRST_PORT: u16 = 12_000;
const BLOCK_COUNT: u16 = 180;
const PORTS_PER_BLOCK: u16 = 100;

/// A range of consecutive ports. The first stays bound, which reserves the block against other test runs on
/// this machine.
struct PortBlock {
    claim: TcpListener,
    used: u16,
}

/// The blocks claimed by this process, newest last.
static CLAIMED_BLOCKS: Mutex<Vec<PortBlock>> = Mutex::new(Vec::new());

impl PortBlock {
    fn claim() -> Self {
        let start = usize::from(std::process::id() as u16 % BLOCK_COUNT);
        let mut blocks = (0..BLOCK_COUNT).cycle().skip(start).take(usize::from(BLOCK_COUNT));
        let claim = blocks.find_map(|block| bind(FIRST_PORT + block * PORTS_PER_BLOCK));
        Self { claim: claim.expect("a block of ports is free"), used: 1 }
    }

    fn take(&mut self, count: u16) -> u16 {
        let first = self.claim.local_addr().expect("it is bound").port() + self.used;
        self.used += count;
        first
    }
}

fn bind(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}

/// Reserves `count` consecutive free ports, and returns the first.
pub(crate) fn free_ports(count: u16) -> u16 {
    let mut blocks = CLAIMED_BLOCKS.lock();
    loop {
        if blocks.last().is_none_or(|block| block.used + count > PORTS_PER_BLOCK) {
            blocks.push(PortBlock::claim());
        }
        let first = blocks.last_mut().expect("one was claimed").take(count);
        if (first..first + count).all(|port| bind(port).is_some()) {
            return first;
        }
    }
}

/// The binary under test.
pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_stator");

/// Builds a command for the binary under test.
pub(crate) fn stator(arguments: &[&str]) -> Command {
    let mut command = isolated_command(Path::new(BINARY));
    command.args(arguments);
    // A slow node accepts one connection in each turn of a shard, so the last of the default 64 could time out.
    if matches!(arguments, ["restore", _, ..] | ["bucket", "copy", _, ..]) {
        command.arg("--jobs=16");
    }
    command
}

/// Builds a command that doesn't inherit any `STATOR_*` variables.
pub(super) fn isolated_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env("XDG_STATE_HOME", env!("CARGO_TARGET_TMPDIR"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("STATOR_") {
            command.env_remove(name);
        }
    }
    command
}

/// Wraps `command` in a shell that first runs `setup`.
pub(crate) fn in_shell(setup: &str, command: &Command) -> Command {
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
