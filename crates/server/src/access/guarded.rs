//! The node as one client may use it.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use stator_core::access::{Access, Denied, Permission};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse, AdminResult};
use stator_core::object::context::{ContextError, SealedContext};
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::protocol::query::{Query, QueryResponse, QueryResponses};
use stator_core::protocol::request::{NewValue, Operation, Response};
use stator_core::ring::view::View;
use stator_core::strong::{Change, Condition, Work};
use stator_db::KeyLock;
use stator_node::{NodeStats, Readiness, TopKeys};
use tokio::runtime::Handle;

use super::{AccessControl, BackupStep, Caller, Credentials, Needs, On, Wrong};
use crate::backend::{Backend, OperationReply, Reply};

/// The node, with the rights of one client. A connection has one, whose caller may sign in later.
pub(crate) struct Guarded {
    pub(super) node: Arc<dyn Backend>,
    pub(super) control: AccessControl,
    caller: ArcSwap<Caller>,
    from: Option<IpAddr>,
}

/// The rights that following the changes of a key requires.
pub(crate) const WATCH: &[Permission] = &[Permission::Read, Permission::List];

/// The rights that an operation requires on its key.
fn rights(operation: &Operation) -> &'static [Permission] {
    match operation {
        Operation::Get { .. } => &[Permission::Read],
        Operation::Put(put) => match put.value {
            NewValue::Value(_) => &[Permission::Write],
            NewValue::Tombstone => &[Permission::Delete],
            // Its reply has the value.
            NewValue::Typed(_) => &[Permission::Read, Permission::Write],
        },
        Operation::Delete { .. } => &[Permission::Delete],
        Operation::List(_) | Operation::Keys(_) => &[Permission::List],
        Operation::Changes(_) => WATCH,
        Operation::Strong(request) => match &request.work {
            Work::Write(write) => {
                // Whether a condition holds says something about the value.
                let asks = write.condition != Condition::None
                    || write.fence.is_some()
                    || request.context.is_some();
                match (&write.change, asks) {
                    // The last member of a set goes with its key. Commands that delete have checked that right before.
                    (Change::Delete, _) if matches!(write.condition, Condition::Unchanged(_)) => {
                        &[Permission::Read, Permission::Write]
                    }
                    (Change::Put(_), false) => &[Permission::Write],
                    (Change::Delete, false) => &[Permission::Delete],
                    (Change::Delete, true) => &[Permission::Read, Permission::Delete],
                    _ => &[Permission::Read, Permission::Write],
                }
            }
            _ => &[Permission::Read],
        },
    }
}

/// The object that an operation is about; none for a listing.
fn object(operation: &Operation) -> Option<&ObjectKey> {
    match operation {
        Operation::Get { key, .. } | Operation::Delete { key, .. } => Some(key),
        Operation::Put(put) => Some(&put.key),
        Operation::Strong(request) => Some(&request.key),
        Operation::List(_) | Operation::Keys(_) | Operation::Changes(_) => None,
    }
}

/// The bucket of an operation.
pub(super) fn bucket(operation: &Operation) -> &BucketName {
    match operation {
        Operation::Get { key, .. } | Operation::Delete { key, .. } => key.bucket(),
        Operation::Put(put) => put.key.bucket(),
        Operation::Strong(request) => request.key.bucket(),
        Operation::List(request) => &request.bucket,
        Operation::Keys(request) => &request.bucket,
        Operation::Changes(request) => &request.bucket,
    }
}

impl Guarded {
    /// The node for a client at this address.
    pub(crate) fn new(
        node: Arc<dyn Backend>,
        control: AccessControl,
        (caller, from): (Caller, Option<IpAddr>),
    ) -> Self {
        Self { node, control, caller: ArcSwap::from_pointee(caller), from }
    }

    pub(crate) fn caller(&self) -> Arc<Caller> {
        self.caller.load_full()
    }

    pub(crate) fn become_somebody_else(&self, caller: Caller) {
        self.caller.store(Arc::new(caller));
    }

    /// Signs the client in.
    pub(crate) async fn sign_in(&self, given: Credentials<'_>) -> Result<(), Wrong> {
        let access = Arc::clone(&self.node.view().access);
        let caller = self.control.sign_in(&access, given, self.from).await?;
        self.become_somebody_else(caller);
        Ok(())
    }

    /// The node's users, if rights count.
    fn enforced(&self) -> Option<Arc<Access>> {
        let view = self.node.is_restricted().then(|| self.node.view())?;
        view.access.is_enforced().then(|| Arc::clone(&view.access))
    }

    /// Whether the cluster has users, whose rights count.
    pub(crate) fn is_enforced(&self) -> bool {
        self.node.is_restricted() && self.node.view().access.is_enforced()
    }

    fn noted(
        &self,
        checked: Result<(), Denied>,
        what: impl FnOnce() -> String,
    ) -> Result<(), Denied> {
        if let (Err(denied), Some(audit)) = (&checked, self.control.audit()) {
            audit.denied(&self.caller.load(), self.from, what(), denied);
        }
        checked
    }

    /// Whether the client may do something that is about no key.
    pub(crate) fn may(&self, needs: Needs) -> Result<(), Denied> {
        let Some(access) = self.enforced() else { return Ok(()) };
        let caller = self.caller.load();
        let checked = match needs {
            Needs::Nothing => Ok(()),
            Needs::Cluster(right) => caller.may(&access, right, On::Cluster),
            Needs::User => caller.is_somebody(&access),
        };
        self.noted(checked, || match needs {
            Needs::Cluster(right) => right.to_string(),
            _ => "any request".to_owned(),
        })
    }

    /// Whether the client has all of these rights on some keys.
    pub(crate) fn may_all(&self, rights: &[Permission], on: On<'_>) -> Result<(), Denied> {
        let Some(access) = self.enforced() else { return Ok(()) };
        let caller = self.caller.load();
        let checked = rights.iter().try_for_each(|&right| caller.may(&access, right, on));
        self.noted(checked, || match on {
            On::Key(key) => key.for_logs(),
            On::Some(bucket) | On::All(bucket) => bucket.to_string(),
            On::Cluster => "cluster".to_owned(),
        })
    }

    /// As [`Self::may_all`], for what the client has not asked for by name: a refusal is not audited.
    pub(crate) fn allows(&self, rights: &[Permission], on: On<'_>) -> bool {
        let caller = self.caller.load();
        self.enforced()
            .is_none_or(|access| rights.iter().all(|&right| caller.may(&access, right, on).is_ok()))
    }

    /// Whether the client has a right that it may never use, so that a refusal is not audited.
    pub(crate) fn peek(&self, right: Permission, on: On<'_>) -> Result<(), Denied> {
        self.enforced().map_or(Ok(()), |access| self.caller.load().may(&access, right, on))
    }

    /// Whether the client may follow the changes of all keys with this prefix.
    pub(crate) fn may_watch(&self, bucket: &BucketName, prefix: &Bytes) -> Result<(), Denied> {
        self.may_on_prefix(WATCH, bucket, prefix)
    }

    /// Whether the client has these rights on all keys with this prefix.
    pub(crate) fn may_on_prefix(
        &self,
        rights: &[Permission],
        bucket: &BucketName,
        prefix: &Bytes,
    ) -> Result<(), Denied> {
        match Key::new(prefix.clone()) {
            // A right on a key is a right on all keys that begin with it.
            Ok(prefix) => self.may_all(rights, On::Key(&ObjectKey::new(bucket.clone(), prefix))),
            Err(_) => self.may_all(rights, On::All(bucket)),
        }
    }

    pub(super) fn may_execute(&self, operation: &Operation) -> Result<(), Denied> {
        if !self.is_enforced() {
            return Ok(());
        }
        match (object(operation), operation) {
            (Some(key), _) => self.may_all(rights(operation), On::Key(key)),
            (None, Operation::Changes(request)) => self.may_watch(&request.bucket, &request.prefix),
            (None, Operation::List(request)) if let Some(members) = &request.members => {
                let key = ObjectKey::new(request.bucket.clone(), members.key.clone());
                self.may_all(&[Permission::Read], On::Key(&key))
            }
            (None, _) => self.may_all(rights(operation), On::Some(bucket(operation))),
        }
    }

    /// Executes an operation that [`Self::may_execute`] has allowed.
    pub(super) fn execute(&self, operation: Operation, timeout: Duration) -> OperationReply<'_> {
        if let Some(audit) = self.control.audit() {
            audit.operation(&self.caller.load(), self.from, &operation);
        }
        let listed = match &operation {
            Operation::List(request) if request.members.is_none() => &request.bucket,
            Operation::Keys(request) => &request.bucket,
            _ => return self.node.request(operation, timeout),
        };
        let Some(access) = self.enforced() else { return self.node.request(operation, timeout) };
        let caller = self.caller();
        if caller.may(&access, Permission::List, On::All(listed)).is_ok() {
            return self.node.request(operation, timeout);
        }
        OperationReply::Right(Box::pin(async move {
            let mut done = self.node.request(operation, timeout).await?;
            let entries = match &mut done {
                Response::List(page) => &mut page.entries,
                Response::Keys(page) => &mut page.entries,
                _ => return Ok(done),
            };
            entries
                .retain(|entry| caller.may(&access, Permission::List, On::Key(&entry.key)).is_ok());
            Ok(done)
        }))
    }

    /// The node itself, which checks no permissions.
    pub(crate) fn unguarded(&self) -> Arc<dyn Backend> {
        Arc::clone(&self.node)
    }

    pub(crate) fn audit_backup(&self, step: BackupStep) {
        if let Some(audit) = self.control.audit() {
            audit.backup(&self.caller.load(), self.from, step);
        }
    }

    /// How many sign-ins of all clients have failed since the start.
    pub(crate) fn failed_sign_ins(&self) -> u64 {
        self.control.failed_sign_ins()
    }

    /// Records that a limit was reached.
    pub(super) fn limited(&self, denied: Denied) -> Denied {
        if let Some(audit) = self.control.audit() {
            audit.limited(&self.caller.load(), self.from, &denied);
        }
        denied
    }

    /// What an operator's request requires.
    pub(crate) fn may_administer(&self, request: &AdminRequest) -> Result<(), Denied> {
        match request {
            AdminRequest::Status | AdminRequest::Plan => {
                self.may(Needs::Cluster(Permission::Monitor))
            }
            AdminRequest::Buckets | AdminRequest::EnableTypes => self.may(Needs::User),
            AdminRequest::Bucket(bucket) => self.may_see(bucket),
            AdminRequest::DropBucket(bucket) => {
                self.may_all(&[Permission::Admin, Permission::Delete], On::All(bucket))
            }
            AdminRequest::SetBucket { bucket, .. } | AdminRequest::LimitBucket { bucket, .. } => {
                self.may_all(&[Permission::Admin], On::All(bucket))
            }
            _ => self.may(Needs::Cluster(Permission::Cluster)),
        }
    }

    /// Whether the client may list all keys of a bucket, and so may learn how many there are.
    pub(crate) fn lists_all(&self, bucket: &BucketName) -> bool {
        self.allows(&[Permission::List], On::All(bucket))
    }

    /// Whether the client has any right in a bucket.
    pub(crate) fn may_see(&self, bucket: &BucketName) -> Result<(), Denied> {
        let Some(access) = self.enforced() else { return Ok(()) };
        if sees(&self.caller.load(), &access, bucket) {
            return Ok(());
        }
        self.may_all(&[Permission::Read], On::Some(bucket))
    }
}

pub(super) fn sees(caller: &Caller, access: &Access, bucket: &BucketName) -> bool {
    let mut rights = Permission::ALL.into_iter();
    rights.any(|right| caller.may(access, right, On::Some(bucket)).is_ok())
}

/// The right that a query requires, and on what. Keep the match exhaustive, so that no new query goes unchecked.
const fn required_right(query: &Query) -> Option<(Permission, On<'_>)> {
    match query {
        // Each route that shows the status requires its own right. Counts are filtered by bucket instead.
        Query::Status | Query::Stored { .. } => None,
        Query::OwnCopy(key) => Some((Permission::Read, On::Key(key))),
        Query::Copy(_) => Some((Permission::Backup, On::Cluster)),
        Query::RaiseRounds(_) => Some((Permission::Cluster, On::Cluster)),
    }
}

impl Backend for Guarded {
    fn request(&self, operation: Operation, timeout: Duration) -> OperationReply<'_> {
        match self.may_execute(&operation) {
            Ok(()) => self.execute(operation, timeout),
            Err(denied) => {
                OperationReply::Right(Box::pin(async move { Err(Box::new(denied).into()) }))
            }
        }
    }

    fn lock(&self, key: ObjectKey) -> Reply<'_, KeyLock> {
        self.node.lock(key)
    }

    fn has_seen(
        &self,
        key: &ObjectKey,
        found: Option<&SealedContext>,
        wanted: &SealedContext,
    ) -> Result<bool, ContextError> {
        self.node.has_seen(key, found, wanted)
    }

    fn admin(&self, request: AdminRequest, timeout: Duration) -> Reply<'_, AdminResult> {
        if let Err(denied) = self.may_administer(&request) {
            return Box::pin(async move { Err(AdminError::Denied(Box::new(denied))) });
        }
        Box::pin(async move {
            let what = self.control.audit().and_then(|_| super::audit::change(&request));
            let mut reply = self.node.admin(request, timeout).await;
            if let (Some(audit), Some(what)) = (self.control.audit(), what) {
                audit.changed(&self.caller.load(), self.from, &what, reply.as_ref().err());
            }
            if let (Ok(AdminResponse::Buckets { buckets, .. }), Some(access)) =
                (&mut reply, self.enforced())
            {
                let caller = self.caller.load();
                buckets.retain(|(name, _)| sees(&caller, &access, name));
            }
            reply
        })
    }

    fn query(&self, query: Query) -> Reply<'_, QueryResponses> {
        if required_right(&query).is_some_and(|(right, on)| self.may_all(&[right], on).is_err()) {
            return Box::pin(async { QueryResponses::default() });
        }
        if matches!(query, Query::Copy(_)) {
            self.audit_backup(BackupStep::ReadObjects);
        }
        Box::pin(async move {
            let mut answers = self.node.query(query).await;
            for answer in &mut answers.received {
                if let QueryResponse::Stored(part) = answer {
                    part.buckets.retain(|bucket, _| self.lists_all(bucket));
                }
            }
            answers
        })
    }

    fn top(&self, most: usize) -> TopKeys {
        match self.enforced() {
            Some(access)
                if self.caller.load().may(&access, Permission::Cluster, On::Cluster).is_err() =>
            {
                TopKeys::default()
            }
            _ => self.node.top(most),
        }
    }

    fn stats(&self) -> NodeStats {
        self.node.stats()
    }

    fn record_backup(&self) -> Reply<'_, io::Result<()>> {
        Box::pin(async move {
            let denied = |denied| io::Error::new(io::ErrorKind::PermissionDenied, denied);
            self.may(Needs::Cluster(Permission::Backup)).map_err(denied)?;
            self.audit_backup(BackupStep::Complete);
            self.node.record_backup().await
        })
    }

    fn runtime(&self) -> Option<Handle> {
        self.node.runtime()
    }

    fn view(&self) -> Arc<View> {
        self.node.view()
    }

    fn is_restricted(&self) -> bool {
        self.node.is_restricted()
    }

    fn readiness(&self) -> Readiness {
        self.node.readiness()
    }

    fn me(&self) -> NodeId {
        self.node.me()
    }

    fn name(&self) -> &str {
        self.node.name()
    }
}
