//! Read-modify-write of a strong key (rule 21).
//!
//! The caller works on a [`Draft`], a private copy of the key behind a [`Db`] of its own. So any sequence of calls can be one
//! atomic step: a command, a transaction or a script. The result is written if the key has not changed; otherwise the caller runs again.

use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_core::membership::admin::{AdminResponse, AdminResult};
use stator_core::object::context::SealedContext;
use stator_core::object::{Content, ObjectKey, StrongState};
use stator_core::protocol::request::{
    ClientResult, Operation, ReplicaCounts, RequestError, Response, StrongOutcome, StrongRequest,
    StrongResponse,
};
use stator_core::quorum::QuorumOptions;
use stator_core::ring::view::View;
use stator_core::strong::{Change, Condition, RETRY_WINDOW, Revision, Work, Write};
use stator_core::time::{Instant, WallTime};
use stator_core::types::TypeError;

use crate::{Budget, Db, Error, HAS_SIBLINGS, KeyLock, Node, json};

/// The pause after another node has written first.
const BACKOFF: Duration = Duration::from_millis(1);

/// A key as it was when a client began to watch it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watch {
    revision: Revision,
    since: Instant,
}

impl Watch {
    /// A key that was never written looks like one whose tombstone was collected. That takes longer than [`RETRY_WINDOW`].
    fn holds(self, revision: Revision, now: Instant) -> bool {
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
        output.ok_or_else(|| Error::Mismatched.into())
    }

    /// The same, but returns none without writing if the key has changed since `watch`.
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
        let until = self.node.instant().after(self.remaining());
        let _lock = self.node.lock(key, self.remaining()).await.ok_or(Error::Contended)?;
        loop {
            let scope = self.budget.scope();
            let state = self.with_budget(&scope).read_strong(key).await?;
            let revision = Revision::from_state(&state);
            if watch.is_some_and(|watch| !watch.holds(revision, self.node.instant())) {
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
            if self.node.instant().after(BACKOFF) >= until {
                return Err(Error::Contended.into());
            }
            self.node.sleep(BACKOFF).await;
        }
    }

    /// Begins to watch a strong key.
    pub async fn watch(&self, key: &ObjectKey) -> Result<Watch, Error> {
        let since = self.node.instant();
        Ok(Watch { revision: Revision::from_state(&self.read_strong(key).await?), since })
    }

    pub(crate) async fn read_strong(&self, key: &ObjectKey) -> Result<StrongState, Error> {
        self.check_majority(key)?;
        if let Response::Strong(done) = self.read(|| read_operation(key)).await?
            && let StrongOutcome::State(state) = done.outcome
        {
            return Ok(state);
        }
        Err(Error::Mismatched)
    }

    /// Changes a strong key if a condition holds, and returns whether it did.
    pub(crate) async fn write_if(
        &self,
        key: &ObjectKey,
        condition: Condition,
        change: Change,
    ) -> Result<bool, Error> {
        let done = self.write_strong(key, Write::new(self.now(), condition, change), None).await?;
        Ok(!matches!(done.outcome, StrongOutcome::Refused(..)))
    }

    pub(crate) async fn write_strong(
        &self,
        key: &ObjectKey,
        write: Write,
        context: Option<SealedContext>,
    ) -> Result<StrongResponse, Error> {
        self.check_majority(key)?;
        if matches!(&write.change, Change::Put(value) if json::is_typed(value)) {
            Box::pin(self.enable_types()).await?;
        }
        self.strong(StrongRequest { key: key.clone(), work: Work::Write(write), context }).await
    }

    fn check_majority(&self, key: &ObjectKey) -> Result<(), Error> {
        if !key.bucket().is_strong() {
            return Err(Error::NotStrong);
        }
        self.check_quorum(key)
    }

    /// Refuses a quorum for a strong key. Every call checks that; this lets an API fail before it reads a body.
    #[inline]
    pub fn check_quorum(&self, key: &ObjectKey) -> Result<(), Error> {
        if key.bucket().is_strong() && self.quorum != QuorumOptions::default() {
            return Err(RequestError::MajorityOnly.into());
        }
        Ok(())
    }
}

pub(crate) fn read_operation(key: &ObjectKey) -> Operation {
    Operation::Strong(Box::new(StrongRequest { key: key.clone(), work: Work::Read, context: None }))
}

/// A private copy of one strong key. Its calls never wait, and its time stands still. Clones share the copy.
#[derive(Clone)]
pub struct Draft(Arc<Shared>);

struct Shared {
    /// None for a script without a key.
    key: Option<ObjectKey>,
    view: Arc<View>,
    wall: WallTime,
    max_value_bytes: usize,
    budget: Budget,
    edited: Mutex<Edited>,
}

#[derive(Clone)]
struct Edited {
    content: Content,
    changed: Changed,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Changed {
    Nothing,
    /// The version stays, since it is the fencing token.
    Expiry,
    Value,
}

impl Draft {
    fn new(db: &Db<'_>, key: Option<ObjectKey>, content: Content) -> Self {
        // The proposer has found the value alive. If this node's clock is ahead, keeping its expiry must not delete it.
        let expiry = content.clone().into_value().and_then(|value| value.metadata.expires_at);
        let wall = expiry.map_or(db.now(), |at| db.now().min(at.before(Duration::from_millis(1))));
        Self(Arc::new(Shared {
            key,
            view: db.node.view(),
            wall,
            max_value_bytes: db.max_value_bytes,
            budget: db.budget.scope(),
            edited: Mutex::new(Edited { content, changed: Changed::Nothing }),
        }))
    }

    /// A draft on which no key can be used.
    pub fn without_key(db: &Db<'_>) -> Self {
        Self::new(db, None, Content::Tombstone)
    }

    /// The database in which this is the only key.
    pub fn db(&self) -> Db<'_> {
        Db::new(self, Duration::ZERO, self.0.max_value_bytes).with_budget(&self.0.budget)
    }

    /// Undoes the writes of a step if it fails.
    pub async fn undo_on_error<T, E>(
        &self,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let before = self.edited().clone();
        step.await.inspect_err(|_| *self.edited() = before)
    }

    fn edited(&self) -> MutexGuard<'_, Edited> {
        self.0.edited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self) -> Option<Change> {
        let Edited { content, changed } = self.edited().clone();
        match (changed, content) {
            (Changed::Nothing, _) => None,
            (Changed::Expiry, Content::Value(value)) => {
                Some(Change::Expire(value.metadata.expires_at))
            }
            (Changed::Value, Content::Value(value)) => Some(Change::Put(value)),
            (_, Content::Tombstone) => Some(Change::Delete),
        }
    }

    fn execute(&self, work: &Work) -> StrongOutcome {
        let mut edited = self.edited();
        let state = |content: &Content| StrongState {
            version: 1,
            content: content.clone(),
            ..StrongState::default()
        };
        let before = state(&edited.content);
        let Work::Write(write) = work else { return StrongOutcome::State(before) };
        match write.preview(&before, self.0.wall) {
            Err(refusal) => StrongOutcome::Refused(refusal, before),
            Ok(content) => {
                edited.changed = edited.changed.max(match write.change {
                    Change::Delete if before.value().is_none() => Changed::Nothing,
                    Change::Expire(_) => Changed::Expiry,
                    _ => Changed::Value,
                });
                edited.content = content;
                StrongOutcome::State(state(&edited.content))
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

    /// The write of the finished draft asks the cluster.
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

    fn wall(&self) -> WallTime {
        self.0.wall
    }

    fn instant(&self) -> Instant {
        Instant::default()
    }
}
