//! Handles SIGHUP: reloads the certificates and log level, and reopens the audit log. If a reload fails, the
//! old value stays in effect.

use std::path::PathBuf;
use std::sync::Arc;

use stator_server::{Audit, Tls};
use tokio::signal::unix::SignalKind;
use tokio::task::spawn_blocking;

use crate::config::{Layers, Settings};
use crate::failure::Failure;
use crate::logs::LogFilter;
use crate::signals;

/// The parts of a running node that SIGHUP reloads.
pub(super) struct Reloader {
    /// The settings that the node started with.
    pub(super) layers: Layers,
    pub(super) log_filter: LogFilter,
    pub(super) tls: Tls,
    pub(super) audit_log: Option<PathBuf>,
}

impl Reloader {
    /// Spawns a task that reloads on every SIGHUP.
    pub(super) fn spawn(self) -> Result<(), Failure> {
        let mut hangup = signals::listen(SignalKind::hangup())?;
        let reloader = Arc::new(self);
        tokio::spawn(async move {
            while hangup.recv().await.is_some() {
                let reloader = Arc::clone(&reloader);
                // The panic hook already reports any panic.
                let _ = spawn_blocking(move || reloader.reload()).await;
            }
        });
        Ok(())
    }

    fn reload(&self) {
        if let Tls::Optional(identity) | Tls::Required(identity) = &self.tls {
            identity.reload();
        }
        if let Some(path) = &self.audit_log
            && let Err(error) = Audit::touch(path)
        {
            tracing::error!(%error, path = %path.display(), "the audit log can't be reopened");
        }
        match self.reload_settings() {
            Ok(log) => tracing::info!(log, "SIGHUP: reloaded"),
            Err(error) => tracing::error!("SIGHUP: the log level stays as it is: {error}"),
        }
    }

    /// Rereads the settings, then applies and returns the log filter.
    fn reload_settings(&self) -> Result<String, Failure> {
        let layers = self.layers.reload()?;
        let log = Settings::parse(&layers)?.log;
        self.log_filter.set(&log)?;
        let mut changed = self.layers.differences(&layers);
        changed.retain(|name| *name != "log");
        if !changed.is_empty() {
            tracing::warn!("SIGHUP: a restart is needed for the changes to {}", changed.join(", "));
        }
        Ok(log)
    }
}
