//! Handles SIGTERM, SIGINT and SIGHUP. The first signal starts a graceful shutdown; a second exits
//! immediately.

use std::future::pending;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::failure::{Exit, Failure};

/// Listens for stop signals from the moment it is created.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// Sent when the terminal closes. `None` if the process ignores SIGHUP, as under `nohup`.
    hangup: Option<Signal>,
}

impl StopSignals {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: receives_sighup().then(|| listen(SignalKind::hangup())).transpose()?,
        })
    }

    /// Stops treating SIGHUP as a stop signal, so that it can be handled elsewhere.
    pub(crate) fn without_hangup(self) -> Self {
        Self { hangup: None, ..self }
    }

    /// Waits for the next signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = hangup => "SIGHUP",
        }
    }

    /// Returns a receiver for the first signal. A second signal exits the process immediately.
    pub(crate) fn first(mut self) -> oneshot::Receiver<&'static str> {
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let _ = sender.send(self.next().await);
            self.next().await;
            std::process::exit(Exit::Failed.status().into());
        });
        receiver
    }
}

pub(crate) fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::new(format!("can't listen for signals: {error}")))
}

/// The number of the stop signal called `name`.
pub(crate) fn signal_number(name: &str) -> u8 {
    match name {
        "SIGHUP" => 1,
        "SIGINT" => 2,
        _ => 15,
    }
}

/// Whether SIGHUP is delivered to this process, rather than ignored.
fn receives_sighup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.map_or_else(sighup_kills_child, |mask| mask & 1 == 0)
}

/// A fallback for systems without `/proc`: a child inherits ignored signals, so it survives SIGHUP only if we
/// ignore it.
fn sighup_kills_child() -> bool {
    let status = Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status();
    status.is_ok_and(|status| status.signal().is_some())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn child_probe_agrees_with_proc() {
        assert_eq!(sighup_kills_child(), receives_sighup());
    }
}
