//! SIGTERM, SIGINT and SIGHUP: the first drains, the second stops at once.

use std::future::pending;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::failure::{Exit, Failure};

/// These signals, received from the moment this is created.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// The terminal is gone. None if the process ignores that, as under `nohup`.
    hangup: Option<Signal>,
}

impl StopSignals {
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: hears_hangup().then(|| listen(SignalKind::hangup())).transpose()?,
        })
    }

    /// Leaves SIGHUP to another listener.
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

    /// Passes on the first signal. The second ends the process, whatever it is waiting for.
    pub(crate) fn first(mut self) -> oneshot::Receiver<&'static str> {
        let (heard, first) = oneshot::channel();
        tokio::spawn(async move {
            let _ = heard.send(self.next().await);
            self.next().await;
            std::process::exit(Exit::Failed.status().into());
        });
        first
    }
}

pub(crate) fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::new(format!("can't listen for signals: {error}")))
}

/// The number of one of these signals.
pub(crate) fn number_of(name: &str) -> u8 {
    match name {
        "SIGHUP" => 1,
        "SIGINT" => 2,
        _ => 15,
    }
}

/// Whether SIGHUP is not ignored, as far as the system tells.
fn hears_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.map_or_else(ends_a_child, |mask| mask & 1 == 0)
}

/// The same without `/proc`: a child inherits that a signal is ignored, and then survives it.
fn ends_a_child() -> bool {
    let status = Command::new("/bin/sh").args(["-c", "kill -HUP $$"]).status();
    status.is_ok_and(|status| status.signal().is_some())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_child_shows_whether_sighup_is_ignored() {
        assert_eq!(ends_a_child(), hears_hangup());
    }
}
