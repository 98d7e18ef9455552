//! Read-modify-write of a strong key (rule 21).
//!
//! The caller edits a [`Draft`], a private copy of the key with its own [`Db`], so that any sequence of calls
//! (a command, a transaction or a script) can be applied atomically. The result is written only if the key is
//! unchanged. Otherwise, the edit is retried.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use stator_core::membership::admin::{AdminResponse, AdminResult};
use stator_core::object::context::SealedContext;
use stator_core::object::{Content, ObjectKey, StrongState};
use stator_core::protocol::request::{
    ClientResult, Operation, ReplicaCounts, RequestError, Response, StrongOutcome, StrongRequest,
    StrongResponse,
};
use stator_core::quorum::QuorumSettings;
use stator_core::ring::view::View;
use stator_core::strong::{Change, Condition, RETRY_WINDOW, Revision, Work, Write};
use stator_core::time::{Instant, WallTime};
use stator_core::types::TypeError;

use crate::{Db, Error, HAS_SIBLINGS, KeyLock, Node, RequestBudget, json};

/// The delay before retrying after a conflict with another node's write.
const BACKOFF: Duration = Duration::from_millis(1);

/// A key's revision at the time a client started watching it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watch {
    revision: Revision,
    since: Instant,
}

impl Watch {
    /// Whether the key is known to be unchanged.
    ///
    /// A key that was never written is indistinguishable from one whose tombstone was collected. A watch on
    /// an absent key therefore expires after [`RETRY_WINDOW`], which is less time than collection takes.
    fn is_valid(self, revision: Revision, now: Instant) -> bool {
        self.revision == revision && (revision.version > 0 || now.since(self.since) < RETRY_WINDOW)
    }
}

impl Db<'_> {
    /// Runs `edit` on a draft of a strong key, and writes the result atomically. `edit` runs again if another node writes first.
    pub async fn modify<T, E, F>(&self, key: &ObjectKey, edit: impl Fn(Draft) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let output = self.modify_watched(key, None, edit).await?;
        output.ok_or_else(|| Error::UnexpectedResponse.into())
    }

    /// Like [`Self::modify`], but returns `None` without writing if the key has changed since `watch`.
    pub async fn modify_watched<T, E, F>(
        &self,
        key: &ObjectKey,
        watch: Option<Watch>,
        edit: impl Fn(Draft) -> F,
    ) -> Result<Option<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let deadline = self.node.instant().after(self.remaining());
        let _lock = self.node.lock(key, self.remaining()).await.ok_or(Error::Contended)?;
        loop {
            let scope = self.budget.scope();
            let state = self.with_budget(&scope).read_strong(key).await?;
            let revision = Revision::from_state(&state);
            if watch.is_some_and(|watch| !watch.is_valid(revision, self.node.instant())) {
                return Ok(None);
            }
            let draft = Draft::new(self, Some(key.clone()), state.content.clone());
            let output = edit(draft.clone()).await?;
            let Some(change) = draft.change() else { return Ok(Some(output)) };
            if state.has_siblings(self.now()) {
                return Err(Error::invalid(HAS_SIBLINGS).into());
            }
            if self.write_if(key, Condition::Unchanged(revision), change).await? {
                return Ok(Some(output));
            }
            if self.node.instant().after(BACKOFF) >= deadline {
                return Err(Error::Contended.into());
            }
            self.node.sleep(BACKOFF).await;
        }
    }

    /// Starts watching a strong key.
    pub async fn watch(&self, key: &ObjectKey) -> Result<Watch, Error> {
        let since = self.node.instant();
        Ok(Watch { revision: Revision::from_state(&self.read_strong(key).await?), since })
    }

    /// Reads a strong key's whole state, which includes its fence.
    pub async fn read_strong(&self, key: &ObjectKey) -> Result<StrongState, Error> {
        self.check_strong(key)?;
        if let Response::Strong(response) = self.read(|| read_operation(key)).await?
            && let StrongOutcome::State(state) = response.outcome
        {
            return Ok(state);
        }
        Err(Error::UnexpectedResponse)
    }

    /// Applies `change` to a strong key if `condition` holds. Returns whether it was applied.
    pub(crate) async fn write_if(
        &self,
        key: &ObjectKey,
        condition: Condition,
        change: Change,
    ) -> Result<bool, Error> {
        let response =
            self.write_strong(key, Write::new(self.now(), condition, change), None).await?;
        Ok(!matches!(response.outcome, StrongOutcome::Refused(..)))
    }

    pub(crate) async fn write_strong(
        &self,
        key: &ObjectKey,
        write: Write,
        context: Option<SealedContext>,
    ) -> Result<StrongResponse, Error> {
        self.check_strong(key)?;
        if matches!(&write.change, Change::Put(value) if json::is_typed(value)) {
            Box::pin(self.enable_types()).await?;
        }
        self.request_strong(StrongRequest { key: key.clone(), work: Work::Write(write), context })
            .await
    }

    fn check_strong(&self, key: &ObjectKey) -> Result<(), Error> {
        if !key.bucket().is_strong() {
            return Err(Error::NotStrong);
        }
        self.check_quorum(key)
    }

    /// Rejects custom quorum options for a strong key. Every call checks this, but an API can use it to fail
    /// before reading the request body.
    #[inline]
    pub fn check_quorum(&self, key: &ObjectKey) -> Result<(), Error> {
        if key.bucket().is_strong() && self.quorum != QuorumSettings::default() {
            return Err(RequestError::MajorityOnly.into());
        }
        Ok(())
    }
}

pub(crate) fn read_operation(key: &ObjectKey) -> Operation {
    Operation::Strong(Box::new(StrongRequest { key: key.clone(), work: Work::Read, context: None }))
}

/// A private copy of one strong key, shared between clones. Calls on it never block, and its clock is frozen.
#[derive(Clone)]
pub struct Draft(Arc<Shared>);

struct Shared {
    /// `None` for a script without a key.
    key: Option<ObjectKey>,
    view: Arc<View>,
    wall_time: WallTime,
    max_value_bytes: usize,
    budget: RequestBudget,
    working_copy: Mutex<WorkingCopy>,
}

#[derive(Clone)]
struct WorkingCopy {
    content: Content,
    change_kind: ChangeKind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ChangeKind {
    Nothing,
    /// Only the expiry changed. This keeps the version, which is the fencing token.
    Expiry,
    Value,
}

impl Draft {
    fn new(db: &Db<'_>, key: Option<ObjectKey>, content: Content) -> Self {
        // The proposer saw the value as live, so clamp the time to just before its expiry. Otherwise, a fast
        // local clock could turn a write that preserves the expiry into a delete.
        let expiry = content.clone().into_value().and_then(|value| value.metadata.expires_at);
        let wall_time =
            expiry.map_or(db.now(), |at| db.now().min(at.before(Duration::from_millis(1))));
        Self(Arc::new(Shared {
            key,
            view: db.node.view(),
            wall_time,
            max_value_bytes: db.max_value_bytes,
            budget: db.budget.scope(),
            working_copy: Mutex::new(WorkingCopy { content, change_kind: ChangeKind::Nothing }),
        }))
    }

    /// Creates a draft that rejects all key access.
    pub fn without_key(db: &Db<'_>) -> Self {
        Self::new(db, None, Content::Tombstone)
    }

    /// Returns a database that contains only the draft's key.
    pub fn db(&self) -> Db<'_> {
        Db::new(self, Duration::ZERO, self.0.max_value_bytes).with_budget(&self.0.budget)
    }

    /// Runs `step`, and rolls back its writes if it fails.
    pub async fn undo_on_error<T, E>(
        &self,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let snapshot = self.0.working_copy.lock().clone();
        step.await.inspect_err(|_| *self.0.working_copy.lock() = snapshot)
    }

    fn change(&self) -> Option<Change> {
        let WorkingCopy { content, change_kind } = self.0.working_copy.lock().clone();
        match (change_kind, content) {
            (ChangeKind::Nothing, _) => None,
            (ChangeKind::Expiry, Content::Value(value)) => {
                Some(Change::Expire(value.metadata.expires_at))
            }
            (ChangeKind::Value, Content::Value(value)) => Some(Change::Put(value)),
            (_, Content::Tombstone) => Some(Change::Delete),
        }
    }

    fn execute(&self, work: &Work) -> StrongOutcome {
        let mut working_copy = self.0.working_copy.lock();
        let state = |content: &Content| StrongState {
            version: 1,
            content: content.clone(),
            ..StrongState::default()
        };
        let before = state(&working_copy.content);
        let Work::Write(write) = work else { return StrongOutcome::State(before) };
        match write.preview(&before, self.0.wall_time) {
            Err(refusal) => StrongOutcome::Refused(refusal, before),
            Ok(content) => {
                working_copy.change_kind = working_copy.change_kind.max(match write.change {
                    Change::Delete if before.value().is_none() => ChangeKind::Nothing,
                    Change::Expire(_) => ChangeKind::Expiry,
                    _ => ChangeKind::Value,
                });
                working_copy.content = content;
                StrongOutcome::State(state(&working_copy.content))
            }
        }
    }
}

impl Node for Draft {
    fn request(&self, operation: Operation, _timeout: Duration) -> BoxFuture<'_, ClientResult> {
        let reply = match operation {
            Operation::Strong(request) if Some(&request.key) == self.0.key.as_ref() => {
                Ok(Response::Strong(Box::new(StrongResponse {
                    outcome: self.execute(&request.work),
                    context: SealedContext::new(bytes::Bytes::new()),
                    replicas: ReplicaCounts::default(),
                })))
            }
            _ => Err(TypeError::Invalid("an atomic step can use only one key".to_owned()).into()),
        };
        ready(reply).boxed()
    }

    /// Does nothing. Types are enabled when the finished draft is written.
    fn enable_types(&self, _timeout: Duration) -> BoxFuture<'_, AdminResult> {
        ready(Ok(AdminResponse::TypesEnabled)).boxed()
    }

    fn lock(&self, _key: &ObjectKey, _timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        ready(Some(Box::new(()) as KeyLock)).boxed()
    }

    fn sleep(&self, _duration: Duration) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.0.view)
    }

    fn wall_time(&self) -> WallTime {
        self.0.wall_time
    }

    fn instant(&self) -> Instant {
        Instant::default()
    }
}
