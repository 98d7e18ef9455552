//! Executes one call of a native client, within the API's limits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use stator_core::access::Denied;
use stator_core::admission::Class;
use stator_core::object::context::SealedContext;
use stator_core::object::{Content, Key, Metadata, NameError, ObjectKey, Sibling};
use stator_core::protocol::request::{
    GetResponse, NewValue, PutRequest, PutResponse, RequestError,
};
use stator_core::quorum::QuorumSettings;
use stator_core::ring::RingVersion;
use stator_core::time::WallTime;
use stator_core::types::TypeError;
use stator_db::{Db, Error, Expiry, Put, RequestBudget};
use stator_wire::client::{
    CallError, CallRequest, CallResponse, ClientCall, Denial, ObjectResponse, OversizedPart,
    ResponseSibling,
};

use super::api_state::SharedApi;
use super::topology;
use crate::access::{Admission, Credentials, GuardedBackend, Requirement};
use crate::clock;
use crate::input::Arrival;
use crate::local::LocalNode;
use crate::memory::Workspace;
use crate::workers::Placement;

/// The maximum size of a value's metadata, the same as in the HTTP API.
const MAX_METADATA_BYTES: usize = 16 * 1024;

/// The result of a call, and the memory that it holds until it is sent.
pub(super) type CallOutcome = (Result<CallResponse, CallError>, Option<Arc<Workspace>>);

pub(super) struct Call {
    api: SharedApi,
    node: Arc<GuardedBackend>,
    id: u64,
    deadline: Instant,
    request: CallRequest,
    arrival: Arrival,
}

impl Call {
    /// Creates a call whose timeout starts now.
    pub(super) fn new(
        api: SharedApi,
        node: Arc<GuardedBackend>,
        call: ClientCall,
        arrival: Arrival,
    ) -> Self {
        let ClientCall { id, timeout, request } = call;
        let deadline = Instant::now() + timeout.min(stator_core::time::Deadline::MAX_TIMEOUT);
        Self { api, node, id, deadline, request, arrival }
    }

    /// Executes the call. Returns its id, the newest known ring version, and the result.
    pub(super) async fn execute(self) -> (u64, RingVersion, CallOutcome) {
        let Self { api, node, id, deadline, request, arrival } = self;
        let timeout = deadline.saturating_duration_since(Instant::now());
        let admission = Admission::new(&node, Class::Interactive, arrival, timeout);
        let workspace = Workspace::new(node.memory_share(&api.memory), Placement::default(), None);
        let (local, budget) = (LocalNode::Request(admission), workspace.budget());
        let cx = CallContext { api: Arc::clone(&api), local, node, budget, deadline };
        let result = match workspace.run(Box::pin(async move { cx.handle(request).await })).await {
            Err(CallError::Request(RequestError::Denied(denied))) => Err(denial_error(&denied)),
            // The protocol has no `NoMemory` error.
            Err(CallError::Request(RequestError::NoMemory)) => Err(RequestError::Overloaded.into()),
            result => result,
        };
        let bytes = match &result {
            Ok(CallResponse::Get(get)) => {
                get.siblings.iter().map(|sibling| content_size(&sibling.content)).sum()
            }
            _ => 0,
        };
        workspace.finish(bytes);
        (id, api.ring(), (result, (bytes > 0 && workspace.holds_memory()).then_some(workspace)))
    }
}

/// The API state, budget and deadline of a running call.
pub(super) struct CallContext {
    pub(super) api: SharedApi,
    /// The node, with this client's permissions.
    pub(super) node: Arc<GuardedBackend>,
    local: LocalNode,
    budget: RequestBudget,
    deadline: Instant,
}

impl CallContext {
    async fn handle(&self, request: CallRequest) -> Result<CallResponse, CallError> {
        match request {
            CallRequest::Get { key, quorum, seen } => {
                self.check_key(&key)?;
                let reply = self.get(&key, quorum, seen).await?;
                Ok(CallResponse::Get(convert_get(reply, clock::now())))
            }
            CallRequest::Put { request, ttl } => {
                self.put(request, ttl).await.map(CallResponse::Written)
            }
            CallRequest::Delete { key, quorum } => {
                self.check_key(&key)?;
                self.db(quorum)
                    .delete(key, None)
                    .await
                    .map(CallResponse::Written)
                    .map_err(call_error)
            }
            CallRequest::Bucket(bucket) => {
                self.node.authorize_bucket(&bucket).map_err(|denied| denial_error(&denied))?;
                Ok(CallResponse::Bucket(self.api.backend.view().bucket(&bucket)))
            }
            CallRequest::Ring => {
                self.require_user()?;
                topology::fetch(self, self.remaining()).await
            }
            CallRequest::SignIn { name, secret } => self.sign_in(&name, &secret).await,
        }
    }

    fn require_user(&self) -> Result<(), CallError> {
        self.node.require(Requirement::User).map_err(|denied| denial_error(&denied))
    }

    async fn sign_in(&self, name: &str, secret: &[u8]) -> Result<CallResponse, CallError> {
        let credentials = if name.is_empty() {
            Credentials::Token(secret)
        } else {
            Credentials::Password(name, secret)
        };
        if self.node.is_enforced() && self.node.sign_in(credentials).await.is_err() {
            if let Some(denied) = self.node.missing_users() {
                return Err(denial_error(&denied));
            }
            let text = "the user, the password or the token is wrong".to_owned();
            return Err(CallError::Denied { reason: Denial::SignIn, text });
        }
        Ok(CallResponse::SignedIn)
    }

    /// How much time the call has left.
    pub(super) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn db(&self, quorum: QuorumSettings) -> Db<'_> {
        let (timeout, max_bytes) = (self.remaining(), self.api.config.max_object_bytes);
        Db::new(&self.local, timeout, max_bytes)
            .with_budget(&self.budget)
            .with_total_timeout(timeout)
            .with_quorum(quorum)
    }

    async fn get(
        &self,
        key: &ObjectKey,
        quorum: QuorumSettings,
        seen: Option<SealedContext>,
    ) -> Result<GetResponse, CallError> {
        let includes = |reply: &GetResponse| {
            seen.as_ref().map_or(Ok(true), |seen| {
                self.api.backend.has_seen(key, reply.context.as_ref(), seen)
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
        let db = self.db(quorum);
        let NewValue::Value(value) = value else {
            return db.put_row(key, context, value, precedence).await.map_err(call_error);
        };
        let size = metadata_size(&value.metadata);
        if size > MAX_METADATA_BYTES {
            let text = format!(
                "content type and metadata have {size} bytes together: at most {MAX_METADATA_BYTES} \
                 are allowed"
            );
            return Err(CallError::TooLarge { part: OversizedPart::Metadata, text });
        }
        let expiry = ttl.map_or(Expiry::Default, Expiry::After);
        db.put(Put { key, context, value, expiry, precedence }).await.map_err(call_error)
    }

    fn check_key(&self, key: &ObjectKey) -> Result<(), CallError> {
        let (len, max) =
            (key.key().as_bytes().len(), self.api.config.max_key_bytes.min(Key::MAX_LEN));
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
        // Plain gets, puts and deletes never produce the other errors.
        other => RequestError::Type(TypeError::Invalid(other.to_string())).into(),
    }
}

/// Converts an access error to its protocol form.
fn denial_error(denied: &Denied) -> CallError {
    let text = denied.to_string();
    let reason = match denied {
        Denied::NotSignedIn(_) | Denied::NoUser | Denied::NoUsersYet | Denied::SignedOut(_) => {
            Denial::SignIn
        }
        Denied::UsersUnknown => return RequestError::NotMember.into(),
        // Not `Limit`: clients would retry, but only an operator can create this bucket.
        Denied::NoPermission { .. } | Denied::TooManyBuckets { .. } => Denial::NoPermission,
        Denied::RateLimited { .. } | Denied::Full { .. } | Denied::TooManyFeeds { .. } => {
            Denial::Limit
        }
        Denied::TooLarge { .. } => {
            return CallError::TooLarge { part: OversizedPart::Object, text };
        }
    };
    CallError::Denied { reason, text }
}

fn content_size(content: &Content) -> usize {
    match content {
        Content::Value(value) => value.bytes.len(),
        Content::Tombstone => 0,
    }
}

fn metadata_size(metadata: &Metadata) -> usize {
    let user_bytes =
        metadata.user.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    metadata.content_type.len() + user_bytes
}

/// Converts a get's result for clients: expired values become tombstones, and a single value is returned
/// without its concurrent deletions.
fn convert_get(reply: GetResponse, now: WallTime) -> ObjectResponse {
    let visible = reply.state.visible(now);
    let convert = |sibling: &Sibling| ResponseSibling {
        dot: sibling.dot,
        written_at: sibling.stamp.wall(),
        content: sibling.live(now).cloned().map_or(Content::Tombstone, Content::Value),
    };
    let (siblings, deletions) = match visible.single_value() {
        Some((sibling, _)) => (vec![convert(sibling)], visible.versions().deletions),
        None => (visible.siblings().iter().copied().map(convert).collect(), 0),
    };
    ObjectResponse {
        siblings,
        digest: visible.digest(&reply.digest, "native"),
        context: reply.context,
        replicas: reply.replicas,
        deletions,
    }
}
