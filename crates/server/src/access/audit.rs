//! The audit log, as JSON lines. It records changes to users, permissions, buckets and the ring, as well as
//! backups and refused requests.
//!
//! A dedicated thread writes the lines, so that a slow disk doesn't delay requests. If the thread falls
//! behind, lines are dropped, and the next line reports how many.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use stator_core::access::{ChangeError, Denied, Revocation, Secret, UserName};
use stator_core::membership::admin::{AdminError, AdminRequest};
use stator_core::protocol::request::Operation;
use stator_node::RequestTag;

use super::Caller;

/// The maximum number of lines waiting to be written.
const QUEUE_CAPACITY: usize = 10_000;
/// Longer string fields are truncated.
const MAX_FIELD_BYTES: usize = 4096;
/// The minimum interval between "limited" events for one user.
const LIMIT_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// How long a user's [`LimitState`] is kept after the last "limited" event.
const LIMIT_STATE_TTL: Duration = Duration::from_mins(1);
/// The minimum interval between a client's "read objects" events, since a backup makes thousands of requests.
const BACKUP_INTERVAL: Duration = Duration::from_mins(1);

/// An audited step of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupStep {
    ReadUsers,
    ReadObjects,
    Complete,
}

/// A user's name and address.
type Client = (String, Option<IpAddr>);

/// A node's audit log.
#[derive(Clone, Debug)]
pub struct Audit {
    lines: SyncSender<String>,
    dropped_lines: Arc<AtomicU64>,
    node: Arc<str>,
    /// Whether object writes are logged too.
    logs_writes: bool,
    limited_users: Arc<Mutex<HashMap<String, LimitState>>>,
    /// When each client's backup reads were last logged.
    backups: Arc<Mutex<HashMap<Client, Instant>>>,
}

/// Tracks when a user's last "limited" event was logged, and how many requests have been refused since.
#[derive(Debug, Default)]
struct LimitState {
    logged_at: Option<Instant>,
    refused_count: u64,
}

impl Audit {
    /// Opens the log at `path` for appending. `-` selects standard error, for example for systemd's journal.
    pub fn open(path: &Path, node: &str, logs_writes: bool) -> io::Result<Self> {
        let (lines, receiver) = sync_channel(QUEUE_CAPACITY);
        // Fail at startup if the log isn't writable, rather than run without an audit trail.
        Self::touch(path)?;
        let path = path.to_owned();
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || write_all(&path, &receiver))?;
        Ok(Self {
            lines,
            dropped_lines: Arc::default(),
            node: node.into(),
            logs_writes,
            limited_users: Arc::default(),
            backups: Arc::default(),
        })
    }

    /// Checks that the file is writable, creating it if it is missing, for example after a rotation.
    pub fn touch(path: &Path) -> io::Result<()> {
        write(path, b"")
    }

    fn log(&self, event: &str, user: &str, client_ip: Option<IpAddr>, fields: Value) {
        let mut line = Map::from_iter([
            (
                "at".to_owned(),
                json!(humantime::format_rfc3339_millis(SystemTime::now()).to_string()),
            ),
            ("node".to_owned(), json!(&*self.node)),
            ("event".to_owned(), json!(event)),
            ("user".to_owned(), json!(user)),
        ]);
        line.extend(client_ip.map(|client_ip| ("from".to_owned(), json!(client_ip.to_string()))));
        line.extend(
            RequestTag::current().map(|tag| ("request_id".to_owned(), json!(tag.as_str()))),
        );
        if let Value::Object(fields) = fields {
            line.extend(fields);
        }
        for value in line.values_mut() {
            if let Value::String(text) = value
                && text.len() > MAX_FIELD_BYTES
            {
                text.truncate(text.floor_char_boundary(MAX_FIELD_BYTES));
                text.push('…');
            }
        }
        let dropped_lines = self.dropped_lines.swap(0, Ordering::Relaxed);
        if dropped_lines > 0 {
            line.insert("left_out_before".to_owned(), json!(dropped_lines));
        }
        let line = format!("{}\n", Value::Object(line));
        if self.lines.try_send(line).is_err() {
            self.dropped_lines.fetch_add(dropped_lines + 1, Ordering::Relaxed);
        }
    }

    pub(super) fn log_failed_sign_in(&self, user: Option<&UserName>, client_ip: Option<IpAddr>) {
        self.log("sign-in-failed", user.map_or("", UserName::as_str), client_ip, json!({}));
    }

    pub(super) fn log_denial(
        &self,
        caller: &Caller,
        client_ip: Option<IpAddr>,
        action: String,
        denied: &Denied,
    ) {
        let mut fields = json!({ "what": action, "why": denied.to_string() });
        if let Denied::NotSignedIn(grant) | Denied::NoPermission { grant, .. } = denied {
            fields["right"] = json!(grant.permission.to_string());
        }
        self.log("denied", caller.name(), client_ip, fields);
    }

    /// Logs that a limit was hit, at most once a second per user, with the number of requests refused since
    /// the last line.
    pub(super) fn log_limit(&self, caller: &Caller, client_ip: Option<IpAddr>, denied: &Denied) {
        let refused_count = {
            let mut limited_users = self.limited_users.lock();
            limited_users.retain(|_, user| {
                user.logged_at.is_none_or(|logged_at| logged_at.elapsed() < LIMIT_STATE_TTL)
            });
            let user = limited_users.entry(caller.name().to_owned()).or_default();
            user.refused_count += 1;
            if user.logged_at.is_some_and(|logged_at| logged_at.elapsed() < LIMIT_LOG_INTERVAL) {
                return;
            }
            user.logged_at = Some(Instant::now());
            std::mem::take(&mut user.refused_count)
        };
        let fields = json!({ "why": denied.to_string(), "requests": refused_count });
        self.log("limited", caller.name(), client_ip, fields);
    }

    pub(super) fn log_backup(&self, caller: &Caller, client_ip: Option<IpAddr>, step: BackupStep) {
        let action = match step {
            BackupStep::ReadUsers => "read users",
            BackupStep::ReadObjects => {
                let mut backups = self.backups.lock();
                backups.retain(|_, logged_at| logged_at.elapsed() < BACKUP_INTERVAL);
                match backups.entry((caller.name().to_owned(), client_ip)) {
                    Entry::Occupied(_) => return,
                    Entry::Vacant(entry) => entry.insert(Instant::now()),
                };
                "read objects"
            }
            BackupStep::Complete => "complete",
        };
        self.log("backup", caller.name(), client_ip, json!({ "what": action }));
    }

    pub(super) fn log_change(
        &self,
        caller: &Caller,
        client_ip: Option<IpAddr>,
        action: &str,
        error: Option<&AdminError>,
    ) {
        match error {
            // Split a long change over several lines, since truncation could hide a granted permission.
            None => {
                let mut rest = action;
                while !rest.is_empty() {
                    let (chunk, tail) = rest.split_at(rest.floor_char_boundary(MAX_FIELD_BYTES));
                    let mut fields = json!({ "what": chunk });
                    if !tail.is_empty() {
                        fields["continues"] = json!(true);
                    }
                    self.log("changed", caller.name(), client_ip, fields);
                    rest = tail;
                }
            }
            // Don't log the unknown name: someone trying to revoke a token may have entered the token instead
            // of a user name.
            Some(AdminError::User(ChangeError::Unknown(_))) => {
                let fields = json!({ "what": "change or remove a user", "why": "no such user" });
                self.log("change-failed", caller.name(), client_ip, fields);
            }
            Some(error) => {
                let fields = json!({ "what": action, "why": error.to_string() });
                self.log("change-failed", caller.name(), client_ip, fields);
            }
        }
    }

    /// Logs `operation` if it is a write and write logging is enabled.
    pub(super) fn log_operation(
        &self,
        caller: &Caller,
        client_ip: Option<IpAddr>,
        operation: &Operation,
    ) {
        if !self.logs_writes || !operation.is_write() {
            return;
        }
        let key = operation.key().expect("every write has a key");
        let action = match operation {
            _ if operation.is_delete() => "delete",
            Operation::Put(_) => "put",
            _ => "change",
        };
        let fields = json!({ "what": action, "object": key.to_string() });
        self.log("write", caller.name(), client_ip, fields);
    }
}

/// Describes an admin request, or returns `None` if it changes nothing.
pub(super) fn describe_change(request: &AdminRequest) -> Option<String> {
    Some(match request {
        AdminRequest::Status
        | AdminRequest::Plan
        | AdminRequest::Bucket(_)
        | AdminRequest::Buckets
        | AdminRequest::ConfirmNoUsers
        | AdminRequest::EnableTypes => return None,
        AdminRequest::Stage { node, change } => format!("stage {change:?} for node {node}"),
        AdminRequest::Commit { version, .. } | AdminRequest::CommitReviewed { version, .. } => {
            format!("commit ring {}", version.0)
        }
        AdminRequest::GiveUp(node) => format!("give up node {node}"),
        AdminRequest::Cancel(version) => format!("cancel the change to ring {}", version.0),
        AdminRequest::Discard => "discard staged changes".to_owned(),
        AdminRequest::Recover | AdminRequest::RecoverReviewed(_) => {
            "continue without a majority".to_owned()
        }
        AdminRequest::SetBucket { bucket, .. } => format!("set properties of bucket {bucket}"),
        AdminRequest::DropBucket(bucket) => format!("drop bucket {bucket}"),
        AdminRequest::MakeStrong(database) => format!("make Redis database {database} strong"),
        AdminRequest::ChangeUser(change) => {
            let list = |grants: &[stator_core::access::Grant]| {
                grants.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
            };
            let verb = if change.is_new { "add" } else { "change" };
            let mut text = format!("{verb} user {}", change.name);
            for (action, grants) in
                [("grant", &change.added_grants), ("take back", &change.revoked_grants)]
            {
                if !grants.is_empty() {
                    text = format!("{text}, {action} {}", list(grants));
                }
            }
            match &change.revoked_secrets {
                Revocation::None => {}
                Revocation::Ids(ids) => {
                    for id in ids {
                        text = format!("{text}, remove {id}");
                    }
                }
                Revocation::Passwords => text.push_str(", remove all old passwords"),
                Revocation::All => text.push_str(", remove all old passwords and tokens"),
            }
            match &change.secret {
                Some((id, Secret::Password(_))) => format!("{text}, new password {id}"),
                Some((id, Secret::Token(_))) => format!("{text}, new token {id}"),
                None => text,
            }
        }
        AdminRequest::RecordRestore => "begin to restore a backup".to_owned(),
        AdminRequest::RemoveUser(name) => format!("remove user {name}"),
        AdminRequest::ResetAccess => "remove all users".to_owned(),
        AdminRequest::MergeAccess(_) => "restore users and limits from a backup".to_owned(),
        AdminRequest::LimitBucket { bucket, changes } => {
            format!("limit bucket {bucket}: {changes:?}")
        }
    })
}

fn write_all(path: &Path, lines: &Receiver<String>) {
    while let Ok(mut batch) = lines.recv() {
        batch.extend(lines.try_iter().take(QUEUE_CAPACITY));
        // The file is opened each time, so that it can be rotated.
        if let Err(error) = write(path, batch.as_bytes()) {
            tracing::error!(%error, path = %path.display(), "the audit log can't be written");
        }
    }
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if path == Path::new("-") {
        return io::stderr().write_all(bytes);
    }
    // Set the mode explicitly. The umask is derived from the data directory's permissions, but that
    // directory's group shouldn't necessarily be able to read the audit log.
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)?.write_all(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audit() -> (Audit, Receiver<String>) {
        let (lines, receiver) = sync_channel(1000);
        let audit = Audit {
            lines,
            dropped_lines: Arc::default(),
            node: "n1".into(),
            logs_writes: false,
            limited_users: Arc::default(),
            backups: Arc::default(),
        };
        (audit, receiver)
    }

    #[test]
    fn long_fields_are_truncated_except_changes() {
        let (audit, receiver) = audit();
        let long_text = "€".repeat(10_000);
        audit.log_denial(&Caller::Anonymous, None, long_text.clone(), &Denied::NoUser);
        audit.log_change(&Caller::Operator, None, &long_text, None);
        let lines: Vec<String> = receiver.try_iter().collect();
        assert!(lines.iter().all(|line| line.len() < MAX_FIELD_BYTES + 300));
        let action = |line: &String| {
            let line: Value = serde_json::from_str(line).expect("a line of JSON");
            line["what"].as_str().expect("a text").to_owned()
        };
        assert_eq!(lines[1..].iter().map(action).collect::<String>(), long_text);
    }

    #[test]
    fn limit_is_logged_once_per_second() {
        let (audit, receiver) = audit();
        let start = Instant::now();
        for _ in 0..100 {
            audit.log_limit(&Caller::Operator, None, &Denied::NoUser);
        }
        let max_lines = 1 + start.elapsed().as_secs();
        let line_count = receiver.try_iter().count() as u64;
        assert!((1..=max_lines).contains(&line_count), "{line_count} lines");
    }
}
