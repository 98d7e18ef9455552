//! Enforces one client's permissions.

use std::io;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use stator_core::access::{Access, Denied, Permission, Scope};
use stator_core::admission::{Class, Origin, UserId};
use stator_core::membership::admin::{AdminError, AdminRequest, AdminResponse, AdminResult};
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::protocol::query::{Query, QueryResponse, QueryResponses};
use stator_core::protocol::request::{ClientResult, NewValue, Operation, Response};
use stator_core::protocol::status::NodeStatus;
use stator_core::strong::{Change, Condition, Work};
use stator_db::KeyScan;
use stator_node::TopKeys;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    AccessControl, BackupStep, Caller, Credentials, InvalidCredentials, Requirement, Resource,
    WithoutUsers,
};
use crate::backend::{Backend, NodeInfo, OperationFuture};

/// How long a bulk change waits for the members to hear of it. Gossip tells the others.
const RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// The node, restricted to one client's permissions. Each connection has one, and its caller changes on
/// sign-in. It is no [`Backend`], so a new method of that trait can't reach clients unchecked.
pub(crate) struct GuardedBackend {
    pub(super) node: Arc<dyn Backend>,
    pub(super) control: AccessControl,
    without_users: WithoutUsers,
    caller: ArcSwap<Caller>,
    client_ip: Option<IpAddr>,
}

/// The permissions required to watch a key's changes.
pub(crate) const WATCH_PERMISSIONS: &[Permission] = &[Permission::Read, Permission::List];

/// The permissions that an operation requires on its key.
fn required_permissions(operation: &Operation) -> &'static [Permission] {
    match operation {
        Operation::Get { .. } => &[Permission::Read],
        Operation::Put(put) => match &put.value {
            NewValue::Value(_) => &[Permission::Write],
            NewValue::Tombstone => &[Permission::Delete],
            NewValue::Replacement => &[Permission::Write, Permission::Delete],
            NewValue::Typed(change) if change.is_confirmation() => &[Permission::Read],
            NewValue::Typed(change) if change.is_delete_seen() => {
                &[Permission::Read, Permission::Delete]
            }
            NewValue::Command(command) if command.is_delete => {
                &[Permission::Read, Permission::Delete]
            }
            // A typed update also needs read permission, because the response contains the value.
            NewValue::Typed(_) | NewValue::Command(_) => &[Permission::Read, Permission::Write],
        },
        Operation::Delete { .. } => &[Permission::Delete],
        Operation::List(_) | Operation::Keys(_) => &[Permission::List],
        Operation::Changes(_) => WATCH_PERMISSIONS,
        Operation::Strong(request) => match &request.work {
            Work::Write(write) => {
                // The outcome of a condition reveals information about the value.
                let is_conditional = write.condition != Condition::None
                    || write.fence.is_some()
                    || request.context.is_some();
                match (&write.change, is_conditional) {
                    // Don't require delete permission here, because removing a set's last member also deletes
                    // its key. Explicit delete commands have already checked that permission.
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

impl GuardedBackend {
    /// Wraps `node` for the given client.
    pub(crate) fn new(
        node: Arc<dyn Backend>,
        control: AccessControl,
        without_users: WithoutUsers,
        caller: Caller,
        client_ip: Option<IpAddr>,
    ) -> Self {
        Self { node, control, without_users, caller: ArcSwap::from_pointee(caller), client_ip }
    }

    pub(crate) fn caller(&self) -> Arc<Caller> {
        self.caller.load_full()
    }

    pub(crate) fn set_caller(&self, caller: Caller) {
        self.caller.store(Arc::new(caller));
    }

    /// Identifies the client's user for fair shares. Operators have a share of their own.
    #[inline]
    pub(crate) fn user_id(&self) -> UserId {
        if !self.is_enforced() {
            return UserId::default();
        }
        UserId(xxh3_64(self.caller.load().name().as_bytes()) | 1)
    }

    /// Signs the client in.
    pub(crate) async fn sign_in(
        &self,
        credentials: Credentials<'_>,
    ) -> Result<(), InvalidCredentials> {
        let access = Arc::clone(&self.node.view().access);
        let caller = self.control.sign_in(&access, credentials, self.client_ip).await?;
        self.set_caller(caller);
        Ok(())
    }

    /// The users and their permissions, or `None` if permissions are not enforced.
    fn enforced_access(&self) -> Option<Arc<Access>> {
        let view = self.is_restricted().then(|| self.node.view())?;
        (self.is_closed() || view.access.is_enforced()).then(|| Arc::clone(&view.access))
    }

    /// Whether permissions are checked: the cluster has users, or the listener is closed without them.
    pub(crate) fn is_enforced(&self) -> bool {
        self.is_closed() || self.node.is_restricted() && self.node.view().access.is_enforced()
    }

    /// Whether permissions or limits apply to any request.
    #[inline]
    pub(crate) fn is_restricted(&self) -> bool {
        self.is_closed() || self.node.is_restricted()
    }

    const fn is_closed(&self) -> bool {
        matches!(self.without_users, WithoutUsers::Closed)
    }

    /// Why no user can sign in, if that is so. It tells a refused client more than that its credentials are missing
    /// or wrong.
    pub(crate) fn missing_users(&self) -> Option<Denied> {
        let view = self.node.view();
        if !self.is_closed() || view.access.is_enforced() {
            return None;
        }
        Some(if view.ring.is_some() { Denied::NoUsersYet } else { Denied::UsersUnknown })
    }

    fn explain(&self, denied: Denied) -> Denied {
        match denied {
            Denied::NotSignedIn(_) | Denied::NoUser => self.missing_users().unwrap_or(denied),
            _ => denied,
        }
    }

    fn audit_denial(
        &self,
        result: Result<(), Denied>,
        describe: impl FnOnce() -> String,
    ) -> Result<(), Denied> {
        if let (Err(denied), Some(audit)) = (&result, self.control.audit()) {
            audit.log_denial(&self.caller.load(), self.client_ip, describe(), denied);
        }
        result.map_err(|denied| self.explain(denied))
    }

    /// Checks a requirement that involves no key.
    pub(crate) fn require(&self, requirement: Requirement) -> Result<(), Denied> {
        let Some(access) = self.enforced_access() else { return Ok(()) };
        let caller = self.caller.load();
        let result = match requirement {
            Requirement::None => Ok(()),
            Requirement::Cluster(permission) => {
                caller.authorize(&access, permission, Resource::Cluster)
            }
            Requirement::User => caller.require_user(&access),
        };
        self.audit_denial(result, || match requirement {
            Requirement::Cluster(permission) => permission.to_string(),
            _ => "any request".to_owned(),
        })
    }

    /// Checks that the client has all of `permissions` on `resource`.
    pub(crate) fn authorize(
        &self,
        permissions: &[Permission],
        resource: Resource<'_>,
    ) -> Result<(), Denied> {
        let Some(access) = self.enforced_access() else { return Ok(()) };
        let caller = self.caller.load();
        let result = permissions
            .iter()
            .try_for_each(|&permission| caller.authorize(&access, permission, resource));
        self.audit_denial(result, || match resource {
            Resource::Key(key) => key.for_audit(),
            Resource::AnyKey(bucket) | Resource::AllKeys(bucket) => bucket.to_string(),
            Resource::Cluster => "cluster".to_owned(),
        })
    }

    /// Like [`Self::authorize`], but doesn't audit a refusal. For resources that the client didn't request by
    /// name.
    pub(crate) fn allows(&self, permissions: &[Permission], resource: Resource<'_>) -> bool {
        let caller = self.caller.load();
        self.enforced_access().is_none_or(|access| {
            permissions
                .iter()
                .all(|&permission| caller.authorize(&access, permission, resource).is_ok())
        })
    }

    /// Checks a permission ahead of time. A refusal is not audited, since the client may never need the
    /// permission.
    pub(crate) fn authorize_unaudited(
        &self,
        permission: Permission,
        resource: Resource<'_>,
    ) -> Result<(), Denied> {
        self.enforced_access()
            .map_or(Ok(()), |access| self.caller.load().authorize(&access, permission, resource))
    }

    /// Checks that the client may watch all keys with this prefix.
    pub(crate) fn authorize_watch(
        &self,
        bucket: &BucketName,
        prefix: &Bytes,
    ) -> Result<(), Denied> {
        self.authorize_prefix(WATCH_PERMISSIONS, bucket, prefix)
    }

    /// Checks that the client has `permissions` on all keys with this prefix.
    pub(crate) fn authorize_prefix(
        &self,
        permissions: &[Permission],
        bucket: &BucketName,
        prefix: &Bytes,
    ) -> Result<(), Denied> {
        let key = prefix_key(bucket, prefix);
        self.authorize(permissions, key.as_ref().map_or(Resource::AllKeys(bucket), Resource::Key))
    }

    /// Like [`Self::authorize_prefix`], but doesn't log a denial.
    pub(crate) fn allows_prefix(
        &self,
        permissions: &[Permission],
        bucket: &BucketName,
        prefix: &Bytes,
    ) -> bool {
        let key = prefix_key(bucket, prefix);
        self.allows(permissions, key.as_ref().map_or(Resource::AllKeys(bucket), Resource::Key))
    }

    /// Limits a scan to the prefixes that the client may list, so that it doesn't pay for other users' keys.
    pub(crate) fn restrict_scan(&self, scan: &mut KeyScan, bucket: &BucketName) {
        let (Some(access), caller) = (self.enforced_access(), self.caller.load()) else { return };
        let Some(user) = caller.user().and_then(|name| access.user(name)) else { return };
        let prefixes = user.active_grants().filter_map(|grant| match &grant.scope {
            Scope::Keys { bucket: granted, prefix } if granted == bucket => Some(prefix.clone()),
            _ => None,
        });
        let prefixes: Vec<Bytes> = prefixes
            .filter(|prefix| self.allows_prefix(&[Permission::List], bucket, prefix))
            .collect();
        // Without any, the scan's first page reports the missing permission.
        if !prefixes.is_empty() && !self.can_list_all(bucket) {
            scan.restrict_to(prefixes);
        }
    }

    pub(super) fn authorize_operation(&self, operation: &Operation) -> Result<(), Denied> {
        if !self.is_enforced() {
            return Ok(());
        }
        match (operation.key(), operation) {
            (Some(key), _) => self.authorize(required_permissions(operation), Resource::Key(key)),
            (None, Operation::Changes(request)) => {
                self.authorize_watch(&request.bucket, &request.prefix)
            }
            (None, Operation::List(request)) if let Some(members) = &request.members => {
                let key = ObjectKey::new(request.bucket.clone(), members.key.clone());
                self.authorize(&[Permission::Read], Resource::Key(&key))
            }
            (None, _) => self
                .authorize(required_permissions(operation), Resource::AnyKey(operation.bucket())),
        }
    }

    /// Executes an operation that [`Self::authorize_operation`] has allowed.
    #[inline]
    pub(super) fn execute(
        &self,
        class: Class,
        operation: Operation,
        timeout: Duration,
    ) -> OperationFuture<'_> {
        let origin = Origin { user: self.user_id(), class };
        if let Some(audit) = self.control.audit() {
            audit.log_operation(&self.caller.load(), self.client_ip, &operation);
        }
        match &operation {
            Operation::List(request) if request.members.is_none() => {
                self.list(origin, operation, timeout)
            }
            Operation::Keys(_) => self.list(origin, operation, timeout),
            _ => self.node.request(origin, operation, timeout),
        }
    }

    /// Executes a listing, and leaves out the keys that the client may not list.
    fn list(&self, origin: Origin, operation: Operation, timeout: Duration) -> OperationFuture<'_> {
        let Some(access) = self.enforced_access() else {
            return self.node.request(origin, operation, timeout);
        };
        let caller = self.caller();
        let all_keys = Resource::AllKeys(operation.bucket());
        if caller.authorize(&access, Permission::List, all_keys).is_ok() {
            return self.node.request(origin, operation, timeout);
        }
        OperationFuture::Right(Box::pin(async move {
            let mut response = self.node.request(origin, operation, timeout).await?;
            let entries = match &mut response {
                Response::List(page) => &mut page.entries,
                Response::Keys(page) => &mut page.entries,
                _ => return Ok(response),
            };
            entries.retain(|entry| {
                caller.authorize(&access, Permission::List, Resource::Key(&entry.key)).is_ok()
            });
            Ok(response)
        }))
    }

    /// Executes an operation outside of any request, so without limits.
    pub(crate) async fn request(&self, operation: Operation, timeout: Duration) -> ClientResult {
        self.authorize_operation(&operation).map_err(Box::new)?;
        self.execute(Class::Continuation, operation, timeout).await
    }

    /// See [`Backend::admin`].
    pub(crate) async fn admin(&self, request: AdminRequest, timeout: Duration) -> AdminResult {
        self.authorize_admin(&request).map_err(|denied| AdminError::Denied(Box::new(denied)))?;
        let description =
            self.control.audit().and_then(|_| super::audit::describe_change(&request));
        let mut reply = self.node.admin(request, timeout).await;
        if let (Some(audit), Some(description)) = (self.control.audit(), description) {
            let error = reply.as_ref().err();
            audit.log_change(&self.caller.load(), self.client_ip, &description, error);
        }
        if let (Ok(AdminResponse::Buckets { buckets, .. }), Some(access)) =
            (&mut reply, self.enforced_access())
        {
            let caller = self.caller.load();
            buckets.retain(|(name, _)| has_any_permission(&caller, &access, name));
        }
        reply
    }

    /// Keeps the nodes that were removed so far from handing over their objects, before a client fills or empties
    /// buckets without them (rule 33).
    pub(crate) async fn record_bulk_change(&self) -> Result<(), AdminError> {
        if self.node.view().must_record_restore() {
            self.admin(AdminRequest::RecordRestore, RECORD_TIMEOUT).await?;
        }
        Ok(())
    }

    /// See [`Backend::query`]. No shard responds to a query that the client may not make.
    pub(crate) async fn query(&self, query: Query) -> QueryResponses {
        if query_permission(&query)
            .is_some_and(|(permission, resource)| self.authorize(&[permission], resource).is_err())
        {
            return QueryResponses::default();
        }
        if matches!(query, Query::Copy(_)) {
            self.audit_backup(BackupStep::ReadObjects);
        }
        let mut responses = self.node.query(query).await;
        for response in &mut responses.received {
            if let QueryResponse::Stored(part) = response {
                part.buckets.retain(|bucket, _| self.can_list_all(bucket));
            }
        }
        responses
    }

    /// Queries the status of the node's shards.
    pub(crate) async fn inspect(&self) -> NodeStatus {
        self.node.inspect().await
    }

    /// See [`Backend::top_keys`]. Only operators may see the keys.
    pub(crate) fn top_keys(&self, limit: usize) -> TopKeys {
        if self.allows(&[Permission::Cluster], Resource::Cluster) {
            self.node.top_keys(limit)
        } else {
            TopKeys::default()
        }
    }

    /// See [`Backend::record_backup`].
    pub(crate) async fn record_backup(&self) -> io::Result<()> {
        let denied = |denied| io::Error::new(io::ErrorKind::PermissionDenied, denied);
        self.require(Requirement::Cluster(Permission::Backup)).map_err(denied)?;
        self.audit_backup(BackupStep::Complete);
        self.node.record_backup().await
    }

    /// Returns the underlying backend, which doesn't check permissions.
    pub(crate) const fn unguarded(&self) -> &Arc<dyn Backend> {
        &self.node
    }

    pub(crate) fn audit_backup(&self, step: BackupStep) {
        if let Some(audit) = self.control.audit() {
            audit.log_backup(&self.caller.load(), self.client_ip, step);
        }
    }

    pub(crate) fn audit_prefix_delete(&self, bucket: &BucketName, prefix: &[u8]) {
        self.audit_change(&format!("delete prefix {bucket}/{}", prefix.escape_ascii()));
    }

    pub(crate) fn audit_change(&self, action: &str) {
        if let Some(audit) = self.control.audit() {
            audit.log_change(&self.caller.load(), self.client_ip, action, None);
        }
    }

    /// The number of failed sign-ins by all clients since startup.
    pub(crate) fn failed_sign_ins(&self) -> u64 {
        self.control.failed_sign_ins()
    }

    /// Records that a limit was reached.
    pub(super) fn audit_limit(&self, denied: Denied) -> Denied {
        if let Some(audit) = self.control.audit() {
            audit.log_limit(&self.caller.load(), self.client_ip, &denied);
        }
        denied
    }

    /// Checks that the client may make an admin request.
    pub(crate) fn authorize_admin(&self, request: &AdminRequest) -> Result<(), Denied> {
        match request {
            AdminRequest::Status | AdminRequest::Plan => {
                self.require(Requirement::Cluster(Permission::Monitor))
            }
            AdminRequest::Buckets | AdminRequest::EnableTypes | AdminRequest::RecordRestore => {
                self.require(Requirement::User)
            }
            AdminRequest::Bucket(bucket) => self.authorize_bucket(bucket),
            AdminRequest::DropBucket(bucket) => {
                self.authorize(&[Permission::Admin, Permission::Delete], Resource::AllKeys(bucket))
            }
            AdminRequest::SetBucket { bucket, .. } | AdminRequest::LimitBucket { bucket, .. } => {
                self.authorize(&[Permission::Admin], Resource::AllKeys(bucket))
            }
            _ => self.require(Requirement::Cluster(Permission::Cluster)),
        }
    }

    /// Whether the client may list all keys of a bucket, and so may learn how many there are.
    pub(crate) fn can_list_all(&self, bucket: &BucketName) -> bool {
        self.allows(&[Permission::List], Resource::AllKeys(bucket))
    }

    /// Checks that the client has at least one permission in `bucket`.
    pub(crate) fn authorize_bucket(&self, bucket: &BucketName) -> Result<(), Denied> {
        let Some(access) = self.enforced_access() else { return Ok(()) };
        if has_any_permission(&self.caller.load(), &access, bucket) {
            return Ok(());
        }
        self.authorize(&[Permission::Read], Resource::AnyKey(bucket))
    }
}

pub(super) fn has_any_permission(caller: &Caller, access: &Access, bucket: &BucketName) -> bool {
    let mut permissions = Permission::ALL.into_iter();
    permissions
        .any(|permission| caller.authorize(access, permission, Resource::AnyKey(bucket)).is_ok())
}

/// The permission and resource that a query requires. Keep the match exhaustive, so that no new query goes
/// unchecked.
const fn query_permission(query: &Query) -> Option<(Permission, Resource<'_>)> {
    match query {
        // Each status route checks its own permission. Counts are filtered by bucket instead.
        Query::Status | Query::Activity | Query::Stored { .. } => None,
        Query::OwnCopy(key) => Some((Permission::Read, Resource::Key(key))),
        Query::Copy(_) => Some((Permission::Backup, Resource::Cluster)),
        Query::RaiseRounds(_) | Query::AcknowledgeLoss | Query::PauseCollection => {
            Some((Permission::Cluster, Resource::Cluster))
        }
    }
}

/// A permission on this key covers all keys with the prefix. `None` for an empty prefix.
fn prefix_key(bucket: &BucketName, prefix: &Bytes) -> Option<ObjectKey> {
    Some(ObjectKey::new(bucket.clone(), Key::new(prefix.clone()).ok()?))
}

impl Deref for GuardedBackend {
    type Target = dyn NodeInfo;

    fn deref(&self) -> &Self::Target {
        &*self.node
    }
}
