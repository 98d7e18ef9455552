//! One call of a native client: what it needs from the node, within the API's limits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use stator_core::access::Denied;
use stator_core::object::context::SealedContext;
use stator_core::object::{Content, Key, Metadata, NameError, ObjectKey, Sibling};
use stator_core::protocol::request::{
    GetResponse, NewValue, PutRequest, PutResponse, RequestError,
};
use stator_core::quorum::QuorumOptions;
use stator_core::ring::RingVersion;
use stator_core::time::WallTime;
use stator_core::types::TypeError;
use stator_db::{Db, Error, Expiry, Put, RequestBudget};
use stator_wire::client::{
    CallError, CallRequest, CallResponse, ClientCall, Denial, ObjectResponse, OversizedPart,
    ResponseSibling,
};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::front::Shared;
use super::picture;
use crate::access::{Admission, Credentials, Guarded, Needs};
use crate::clock;
use crate::freeze::Arrival;
use crate::local::LocalNode;
use crate::memory::Workspace;
use crate::workers::Placement;

/// The maximum size of a value's metadata, in bytes, as through HTTP.
const METADATA_BYTES: usize = 16 * 1024;

/// The result of a call, and the memory that it holds until it is sent.
pub(super) type Outcome = (Result<CallResponse, CallError>, Option<Arc<Workspace>>);

pub(super) struct Call {
    front: Shared,
    node: Arc<Guarded>,
    id: u64,
    until: Instant,
    ask: CallRequest,
    arrival: Arrival,
}

impl Call {
    /// Starts the time of a call that has just arrived.
    pub(super) fn new(
        (front, node): (Shared, Arc<Guarded>),
        call: ClientCall,
        arrival: Arrival,
    ) -> Self {
        let ClientCall { id, timeout, request: ask } = call;
        let until = Instant::now() + timeout.min(stator_core::time::Deadline::MAX_TIMEOUT);
        Self { front, node, id, until, ask, arrival }
    }

    /// Carries out the call. Returns its number, the newest ring known by then, and the result.
    pub(super) async fn carry_out(self) -> (u64, RingVersion, Outcome) {
        let Self { front, node, id, until, ask, arrival } = self;
        let admission = Admission::new(&node, &front.memory, arrival);
        let workspace = Workspace::new(admission.memory.clone(), Placement::default(), None);
        let (local, budget) = (LocalNode::Request(Arc::new(admission)), workspace.budget());
        let asking = Asking { front: Arc::clone(&front), local, node, budget, until };
        let answer = match workspace.run(Box::pin(async move { asking.answer(ask).await })).await {
            Err(CallError::Request(RequestError::Denied(denied))) => Err(told(&denied)),
            // Clients know only this refusal.
            Err(CallError::Request(RequestError::NoMemory)) => Err(RequestError::Overloaded.into()),
            answer => answer,
        };
        let bytes = match &answer {
            Ok(CallResponse::Get(got)) => {
                got.siblings.iter().map(|sibling| size(&sibling.content)).sum()
            }
            _ => 0,
        };
        workspace.finish(bytes);
        (id, front.ring(), (answer, (bytes > 0 && workspace.holds_memory()).then_some(workspace)))
    }
}

/// What a call needs from the API: its state, and the time that is left.
pub(super) struct Asking {
    pub(super) front: Shared,
    /// The node, as this client may use it.
    pub(super) node: Arc<Guarded>,
    local: LocalNode,
    budget: RequestBudget,
    until: Instant,
}

impl Asking {
    async fn answer(&self, ask: CallRequest) -> Result<CallResponse, CallError> {
        match ask {
            CallRequest::Get { key, quorum, seen } => {
                self.check_key(&key)?;
                let reply = self.get(&key, quorum, seen).await?;
                Ok(CallResponse::Get(got(reply, clock::now())))
            }
            CallRequest::Put { request: asked, ttl } => {
                self.put(asked, ttl).await.map(CallResponse::Written)
            }
            CallRequest::Delete { key, quorum } => {
                self.check_key(&key)?;
                let _room = self.room().await?;
                self.db(quorum)
                    .delete(key, None)
                    .await
                    .map(CallResponse::Written)
                    .map_err(call_error)
            }
            CallRequest::Bucket(bucket) => {
                self.node.may_see(&bucket).map_err(|denied| told(&denied))?;
                Ok(CallResponse::Bucket(self.front.backend.view().bucket(&bucket)))
            }
            CallRequest::Ring => {
                self.is_somebody()?;
                picture::of(self, self.remaining()).await
            }
            CallRequest::SignIn { name, secret } => self.sign_in(&name, &secret).await,
        }
    }

    fn is_somebody(&self) -> Result<(), CallError> {
        self.node.may(Needs::User).map_err(|denied| told(&denied))
    }

    async fn sign_in(&self, name: &str, secret: &[u8]) -> Result<CallResponse, CallError> {
        let given = if name.is_empty() {
            Credentials::Token(secret)
        } else {
            Credentials::Password(name, secret)
        };
        if self.node.is_enforced() && self.node.sign_in(given).await.is_err() {
            let text = "the user, the password or the token is wrong".to_owned();
            return Err(CallError::Denied { reason: Denial::SignIn, text });
        }
        Ok(CallResponse::SignedIn)
    }

    /// How much time the call has left.
    pub(super) fn remaining(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Waits until there is room for another call. After the deadline nothing is asked.
    async fn room(&self) -> Result<Option<SemaphorePermit<'_>>, CallError> {
        let room = timeout(self.remaining(), self.front.under_way.acquire()).await;
        Ok(room.map_err(|_| RequestError::Overloaded)?.ok())
    }

    fn db(&self, quorum: QuorumOptions) -> Db<'_> {
        let (timeout, max_bytes) = (self.remaining(), self.front.config.max_object_bytes);
        Db::new(&self.local, timeout, max_bytes)
            .with_budget(&self.budget)
            .with_total_timeout(timeout)
            .with_quorum(quorum)
    }

    async fn get(
        &self,
        key: &ObjectKey,
        quorum: QuorumOptions,
        seen: Option<SealedContext>,
    ) -> Result<GetResponse, CallError> {
        let _room = self.room().await?;
        let includes = |reply: &GetResponse| {
            seen.as_ref().map_or(Ok(true), |seen| {
                self.front.backend.has_seen(key, reply.context.as_ref(), seen)
            })
        };
        self.db(quorum)
            .get_for_session(key, includes)
            .await
            .map_err(call_error)?
            .ok_or(CallError::Behind)
    }

    async fn put(
        &self,
        request: PutRequest,
        ttl: Option<Duration>,
    ) -> Result<PutResponse, CallError> {
        let PutRequest { key, context, value, quorum, precedence } = request;
        self.check_key(&key)?;
        let _room = self.room().await?;
        let db = self.db(quorum);
        let NewValue::Value(value) = value else {
            return db.put_row(key, context, value, precedence).await.map_err(call_error);
        };
        let size = size_of_metadata(&value.metadata);
        if size > METADATA_BYTES {
            let text = format!(
                "content type and metadata have {size} bytes together: at most {METADATA_BYTES} \
                 are allowed"
            );
            return Err(CallError::TooLarge { part: OversizedPart::Metadata, text });
        }
        let expiry = ttl.map_or(Expiry::Default, |ttl| Expiry::At(db.now().after(ttl)));
        db.put(Put { key, context, value, expiry, precedence }).await.map_err(call_error)
    }

    fn check_key(&self, key: &ObjectKey) -> Result<(), CallError> {
        let (len, max) =
            (key.key().as_bytes().len(), self.front.config.max_key_bytes.min(Key::MAX_LEN));
        if len <= max {
            return Ok(());
        }
        let text = NameError::TooLong { kind: "key", len, max }.to_string();
        Err(CallError::TooLarge { part: OversizedPart::Key, text })
    }
}

fn call_error(error: Error) -> CallError {
    match error {
        Error::Request(error) => error.into(),
        Error::TooLarge { .. } => {
            CallError::TooLarge { part: OversizedPart::Object, text: error.to_string() }
        }
        Error::UnexpectedResponse => RequestError::Indeterminate { needed: 1, acked: 0 }.into(),
        // Plain gets, puts and deletes meet none of the others.
        other => RequestError::Type(TypeError::Invalid(other.to_string())).into(),
    }
}

/// Why a client may not do something, in its protocol.
fn told(denied: &Denied) -> CallError {
    let text = denied.to_string();
    let why = match denied {
        Denied::NotSignedIn(_) | Denied::NoUser | Denied::SignedOut(_) => Denial::SignIn,
        // Clients repeat a request that has met a limit, but only an operator can create this bucket.
        Denied::NoPermission { .. } | Denied::TooManyBuckets { .. } => Denial::NoPermission,
        Denied::RateLimited { .. } | Denied::Full { .. } | Denied::TooManyFeeds { .. } => {
            Denial::Limit
        }
        Denied::TooLarge { .. } => {
            return CallError::TooLarge { part: OversizedPart::Object, text };
        }
    };
    CallError::Denied { reason: why, text }
}

fn size(content: &Content) -> usize {
    match content {
        Content::Value(value) => value.bytes.len(),
        Content::Tombstone => 0,
    }
}

fn size_of_metadata(metadata: &Metadata) -> usize {
    let texts = metadata.user.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    metadata.content_type.len() + texts
}

/// The result of a get as clients see it: expired values are tombstones, and a single value comes
/// without concurrent deletions.
fn got(reply: GetResponse, now: WallTime) -> ObjectResponse {
    let shown = reply.state.visible(now);
    let told = |sibling: &Sibling| ResponseSibling {
        dot: sibling.dot,
        written_at: sibling.stamp.wall(),
        content: sibling.live(now).cloned().map_or(Content::Tombstone, Content::Value),
    };
    let (siblings, deletions) = match shown.single_value() {
        Some((only, _)) => (vec![told(only)], shown.versions().deletions),
        None => (shown.siblings().iter().copied().map(told).collect(), 0),
    };
    ObjectResponse {
        siblings,
        digest: shown.digest(&reply.digest, "native"),
        context: reply.context,
        replicas: reply.replicas,
        deletions,
    }
}
