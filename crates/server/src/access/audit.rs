//! The audit log: who changed users, rights, buckets and the ring, who took a backup, and who was refused, as lines of JSON.
//!
//! A thread of its own writes the lines, so that a slow disk holds up no request. If it can't follow, lines are left out
//! rather than requests, and the next line says how many.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Map, Value, json};
use stator_core::access::{ChangeError, Denied, Revocation, Secret, UserName};
use stator_core::membership::admin::{AdminError, AdminRequest};
use stator_core::protocol::request::Operation;
use stator_node::RequestTag;

use super::Caller;

/// How many lines may wait for the disk.
const WAITING: usize = 10_000;
/// A longer text in a line is cut.
const MAX_FIELD_BYTES: usize = 4096;
/// How often a user is noted who has reached a limit, and how long that is remembered.
const EVERY: Duration = Duration::from_secs(1);
const REMEMBERED: Duration = Duration::from_mins(1);
/// How often a user is noted who reads objects for a backup, which takes thousands of requests.
const BACKUP_INTERVAL: Duration = Duration::from_mins(1);

/// What a backup asks of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupStep {
    ReadUsers,
    ReadObjects,
    Complete,
}

/// A user's name and address.
type Client = (String, Option<IpAddr>);

/// Where a node writes who did what.
#[derive(Clone, Debug)]
pub struct Audit {
    lines: SyncSender<String>,
    left_out: Arc<AtomicU64>,
    node: Arc<str>,
    /// Whether each write of an object is noted, too.
    with_writes: bool,
    limited: Arc<Mutex<HashMap<String, Limited>>>,
    /// When each client was last noted for reading objects for a backup.
    backups: Arc<Mutex<HashMap<Client, Instant>>>,
}

/// A user who reached a limit: when this was last noted, and the requests that were refused since.
#[derive(Debug, Default)]
struct Limited {
    noted: Option<Instant>,
    refused: u64,
}

impl Audit {
    /// Appends to a file, or writes to standard error, where systemd's journal takes it, if the path is `-`.
    pub fn to(path: &Path, node: &str, with_writes: bool) -> io::Result<Self> {
        let (lines, receiver) = sync_channel(WAITING);
        // An operator who asks for an audit must learn now that there is none.
        Self::touch(path)?;
        let path = path.to_owned();
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || write_all(&path, &receiver))?;
        Ok(Self {
            lines,
            left_out: Arc::default(),
            node: node.into(),
            with_writes,
            limited: Arc::default(),
            backups: Arc::default(),
        })
    }

    /// Opens the file as a write would, and creates it if it is missing, as after a rotation.
    pub fn touch(path: &Path) -> io::Result<()> {
        write(path, b"")
    }

    fn note(&self, event: &str, caller: (&str, Option<IpAddr>), more: Value) {
        let mut line = Map::from_iter([
            (
                "at".to_owned(),
                json!(humantime::format_rfc3339_millis(SystemTime::now()).to_string()),
            ),
            ("node".to_owned(), json!(&*self.node)),
            ("event".to_owned(), json!(event)),
            ("user".to_owned(), json!(caller.0)),
        ]);
        line.extend(caller.1.map(|from| ("from".to_owned(), json!(from.to_string()))));
        line.extend(
            RequestTag::current().map(|tag| ("request_id".to_owned(), json!(tag.as_str()))),
        );
        if let Value::Object(more) = more {
            line.extend(more);
        }
        for value in line.values_mut() {
            if let Value::String(text) = value
                && text.len() > MAX_FIELD_BYTES
            {
                text.truncate(text.floor_char_boundary(MAX_FIELD_BYTES));
                text.push('…');
            }
        }
        let left_out = self.left_out.swap(0, Ordering::Relaxed);
        if left_out > 0 {
            line.insert("left_out_before".to_owned(), json!(left_out));
        }
        let line = format!("{}\n", Value::Object(line));
        if self.lines.try_send(line).is_err() {
            self.left_out.fetch_add(left_out + 1, Ordering::Relaxed);
        }
    }

    pub(super) fn sign_in_failed(&self, user: Option<&UserName>, from: Option<IpAddr>) {
        self.note("sign-in-failed", (user.map_or("", UserName::as_str), from), json!({}));
    }

    pub(super) fn denied(
        &self,
        caller: &Caller,
        from: Option<IpAddr>,
        what: String,
        denied: &Denied,
    ) {
        let mut more = json!({ "what": what, "why": denied.to_string() });
        if let Denied::NotSignedIn(grant) | Denied::NoPermission { grant, .. } = denied {
            more["right"] = json!(grant.permission.to_string());
        }
        self.note("denied", (caller.name(), from), more);
    }

    /// Notes that a limit was reached: once a second for each user, with the number of requests that were refused since
    /// the last line.
    pub(super) fn limited(&self, caller: &Caller, from: Option<IpAddr>, denied: &Denied) {
        let refused = {
            let mut limited = self.limited.lock().unwrap_or_else(PoisonError::into_inner);
            limited.retain(|_, user| user.noted.is_none_or(|noted| noted.elapsed() < REMEMBERED));
            let user = limited.entry(caller.name().to_owned()).or_default();
            user.refused += 1;
            if user.noted.is_some_and(|noted| noted.elapsed() < EVERY) {
                return;
            }
            user.noted = Some(Instant::now());
            std::mem::take(&mut user.refused)
        };
        let more = json!({ "why": denied.to_string(), "requests": refused });
        self.note("limited", (caller.name(), from), more);
    }

    pub(super) fn backup(&self, caller: &Caller, from: Option<IpAddr>, step: BackupStep) {
        let what = match step {
            BackupStep::ReadUsers => "read users",
            BackupStep::ReadObjects => {
                let mut backups = self.backups.lock().unwrap_or_else(PoisonError::into_inner);
                backups.retain(|_, noted| noted.elapsed() < BACKUP_INTERVAL);
                match backups.entry((caller.name().to_owned(), from)) {
                    Entry::Occupied(_) => return,
                    Entry::Vacant(entry) => entry.insert(Instant::now()),
                };
                "read objects"
            }
            BackupStep::Complete => "complete",
        };
        self.note("backup", (caller.name(), from), json!({ "what": what }));
    }

    pub(super) fn changed(
        &self,
        caller: &Caller,
        from: Option<IpAddr>,
        what: &str,
        error: Option<&AdminError>,
    ) {
        match error {
            // A long change takes several lines, since a cut could hide a granted right.
            None => {
                let mut rest = what;
                while !rest.is_empty() {
                    let (first, later) = rest.split_at(rest.floor_char_boundary(MAX_FIELD_BYTES));
                    let mut more = json!({ "what": first });
                    if !later.is_empty() {
                        more["continues"] = json!(true);
                    }
                    self.note("changed", (caller.name(), from), more);
                    rest = later;
                }
            }
            // The name may be a token, typed there by mistake to revoke it.
            Some(AdminError::User(ChangeError::Unknown(_))) => {
                let more = json!({ "what": "change or remove a user", "why": "no such user" });
                self.note("change-failed", (caller.name(), from), more);
            }
            Some(error) => {
                let more = json!({ "what": what, "why": error.to_string() });
                self.note("change-failed", (caller.name(), from), more);
            }
        }
    }

    /// Notes a write, if writes are to be noted.
    pub(super) fn operation(&self, caller: &Caller, from: Option<IpAddr>, operation: &Operation) {
        if !self.with_writes {
            return;
        }
        let (what, key) = match operation {
            Operation::Get { .. }
            | Operation::List(_)
            | Operation::Keys(_)
            | Operation::Changes(_) => return,
            Operation::Put(put) => ("put", &put.key),
            Operation::Delete { key, .. } => ("delete", key),
            Operation::Strong(request) => match &request.work {
                stator_core::strong::Work::Write(_) => ("change", &request.key),
                _ => return,
            },
        };
        let more = json!({ "what": what, "object": key.to_string() });
        self.note("write", (caller.name(), from), more);
    }
}

/// An operator's request in words; none if it changes nothing.
pub(super) fn change(request: &AdminRequest) -> Option<String> {
    Some(match request {
        AdminRequest::Status
        | AdminRequest::Plan
        | AdminRequest::Bucket(_)
        | AdminRequest::Buckets
        | AdminRequest::EnableTypes => return None,
        AdminRequest::Stage { node, change } => format!("stage {change:?} for node {node}"),
        AdminRequest::Commit { version, .. } | AdminRequest::CommitReviewed { version, .. } => {
            format!("commit ring {}", version.0)
        }
        AdminRequest::GiveUp(node) => format!("give up node {node}"),
        AdminRequest::Discard => "discard staged changes".to_owned(),
        AdminRequest::Recover => "continue without a majority".to_owned(),
        AdminRequest::SetBucket { bucket, .. } => format!("set properties of bucket {bucket}"),
        AdminRequest::DropBucket(bucket) => format!("drop bucket {bucket}"),
        AdminRequest::MakeStrong(database) => format!("make Redis database {database} strong"),
        AdminRequest::ChangeUser(change) => {
            let list = |grants: &[stator_core::access::Grant]| {
                grants.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
            };
            let deed = if change.is_new { "add" } else { "change" };
            let mut text = format!("{deed} user {}", change.name);
            for (what, grants) in
                [("grant", &change.added_grants), ("take back", &change.revoked_grants)]
            {
                if !grants.is_empty() {
                    text = format!("{text}, {what} {}", list(grants));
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
        AdminRequest::RemoveUser(name) => format!("remove user {name}"),
        AdminRequest::ResetAccess => "remove all users".to_owned(),
        AdminRequest::MergeAccess(_) => "restore users and limits from a backup".to_owned(),
        AdminRequest::LimitBucket { bucket, limits } => {
            format!("limit bucket {bucket}: {limits:?}")
        }
    })
}

fn write_all(path: &Path, lines: &Receiver<String>) {
    while let Ok(mut batch) = lines.recv() {
        batch.extend(lines.try_iter().take(WAITING));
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
    // The umask follows the data directory, whose group need not be meant to read this.
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)?.write_all(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn audit() -> (Audit, Receiver<String>) {
        let (lines, receiver) = sync_channel(1000);
        let audit = Audit {
            lines,
            left_out: Arc::default(),
            node: "n1".into(),
            with_writes: false,
            limited: Arc::default(),
            backups: Arc::default(),
        };
        (audit, receiver)
    }

    #[test]
    fn long_fields_are_cut_but_a_change_is_noted_in_full() {
        let (audit, receiver) = audit();
        let long = "€".repeat(10_000);
        audit.denied(&Caller::Anonymous, None, long.clone(), &Denied::NoUser);
        audit.changed(&Caller::Operator, None, &long, None);
        let lines: Vec<String> = receiver.try_iter().collect();
        assert!(lines.iter().all(|line| line.len() < MAX_FIELD_BYTES + 300));
        let what = |line: &String| {
            let line: Value = serde_json::from_str(line).expect("a line of JSON");
            line["what"].as_str().expect("a text").to_owned()
        };
        assert_eq!(lines[1..].iter().map(what).collect::<String>(), long);
    }

    #[test]
    fn a_reached_limit_is_noted_once_a_second() {
        let (audit, receiver) = audit();
        let start = Instant::now();
        for _ in 0..100 {
            audit.limited(&Caller::Operator, None, &Denied::NoUser);
        }
        let most = 1 + start.elapsed().as_secs();
        let noted = receiver.try_iter().count() as u64;
        assert!((1..=most).contains(&noted), "{noted} lines");
    }
}
