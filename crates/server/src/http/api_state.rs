//! State shared by all routes of the HTTP API.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_client::StalenessDocument;
use stator_core::access::Permission;
use stator_core::admission::Class;
use stator_core::object::{BucketName, ObjectKey};
use stator_db::{BulkDelete, Db, RequestBudget};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::access::{Admission, Caller, GuardedBackend, RequestCounts, Resource};
use crate::backend::Backend;
use crate::clock;
use crate::http::HttpConfig;
use crate::http::console_state::ConsoleState;
use crate::http::history::History;
use crate::http::leftovers::Leftovers;
use crate::http::problem::{Problem, kind};
use crate::http::query::DbOptions;
use crate::http::requests::RequestTracker;
use crate::http::usage_snapshot::UsageSnapshot;
use crate::input::{Arrival, Input};
use crate::local::LocalNode;
use crate::memory::{IsNext, Memory, Workspace};
use crate::workers::Placement;

pub(super) type SharedApi = Arc<ApiState>;

/// Per-client API state. The client's permissions apply to every request made through it.
pub(super) struct ApiState {
    pub(super) backend: Arc<GuardedBackend>,
    /// The request memory pool, limited to the user's share.
    pub(super) memory: Memory,
    node: Arc<LocalNode>,
    /// The request's budget, which is only enforced inside [`Self::execute`].
    budget: RequestBudget,
    common: Arc<CommonState>,
}

impl std::ops::Deref for ApiState {
    type Target = CommonState;

    fn deref(&self) -> &CommonState {
        &self.common
    }
}

/// State shared by all clients.
pub(super) struct CommonState {
    /// The node without access control. Callers must check permissions first.
    pub(super) unguarded: Arc<dyn Backend>,
    pub(super) config: HttpConfig,
    /// How long to wait for the next chunk of a request body.
    pub(super) body_timeout: Duration,
    pub(super) requests: RequestTracker,
    /// The node's metrics for the last ten minutes.
    pub(super) history: History,
    /// The cached staleness estimate for common quorum settings.
    pub(super) staleness: Mutex<Option<(Instant, Arc<StalenessDocument>)>>,
    /// The cached storage usage of the cluster.
    pub(super) usage: Mutex<Option<Arc<UsageSnapshot>>>,
    /// State shared by the console's pages.
    pub(super) console: ConsoleState,
    /// What removed nodes have reported to this one.
    pub(super) leftovers: Leftovers,
    /// Runs the routes that don't target a single object, so that they can't block a shard.
    pub(super) runtime: Handle,
}

impl ApiState {
    /// Creates the node's own state, with operator permissions. Must be called on the API's runtime.
    pub(super) fn new(
        node: Arc<dyn Backend>,
        config: HttpConfig,
        body_timeout: Duration,
    ) -> SharedApi {
        let access = config.access.clone();
        let client = GuardedBackend::new(
            Arc::clone(&node),
            access,
            config.without_users,
            Caller::Operator,
            None,
        );
        let common = Arc::new(CommonState {
            requests: RequestTracker::new(first_id(&*node)),
            unguarded: node,
            body_timeout,
            history: History::default(),
            staleness: Mutex::default(),
            usage: Mutex::default(),
            leftovers: Leftovers::default(),
            console: ConsoleState::new(config.tls.clone()),
            config,
            runtime: Handle::current(),
        });
        Self::from_parts(client, common)
    }

    fn from_parts(client: GuardedBackend, common: Arc<CommonState>) -> SharedApi {
        let backend = Arc::new(client);
        let node = Arc::new(LocalNode::Guarded(Arc::clone(&backend)));
        let memory = common.config.memory.clone();
        Arc::new(Self { backend, memory, node, budget: RequestBudget::default(), common })
    }

    /// Executes a request subject to the client's limits and the node's memory limit, offloading expensive
    /// work to a worker. A nested request, such as an operation in a batch, shares its parent's admission.
    /// The returned workspace holds the memory reserved for the result.
    pub(super) fn execute<T: Send + 'static, F: FnOnce(SharedApi) -> BoxFuture<'static, T>>(
        &self,
        is_next: Option<IsNext>,
        request: F,
    ) -> impl Future<Output = (T, Arc<Workspace>)> + Send + use<T, F> {
        let node = if self.node.admission().is_some() {
            Arc::clone(&self.node)
        } else {
            let input = Input::since(&self.config.freezes, std::time::Instant::now());
            Arc::new(LocalNode::Request(self.admission(Arrival::new(Arc::new(input), None))))
        };
        self.execute_on(node, is_next, request)
    }

    /// Like [`Self::execute`], for a request that has its admission.
    pub(super) fn execute_admitted<
        T: Send + 'static,
        F: FnOnce(SharedApi) -> BoxFuture<'static, T>,
    >(
        &self,
        admission: Admission,
        request: F,
    ) -> impl Future<Output = (T, Arc<Workspace>)> + Send + use<T, F> {
        self.execute_on(Arc::new(LocalNode::Request(admission)), None, request)
    }

    /// The admission of a request that may have waited in its socket since `arrival`.
    #[inline]
    pub(super) fn admission(&self, arrival: Arrival) -> Admission {
        Admission::new(&self.backend, Class::Capped, arrival, self.config.request_timeout)
    }

    fn execute_on<T: Send + 'static, F: FnOnce(SharedApi) -> BoxFuture<'static, T>>(
        &self,
        node: Arc<LocalNode>,
        is_next: Option<IsNext>,
        request: F,
    ) -> impl Future<Output = (T, Arc<Workspace>)> + Send + use<T, F> {
        let memory = self.backend.memory_share(&self.config.memory);
        let workspace = Workspace::new(memory.clone(), Placement::default(), is_next);
        let request = request(Arc::new(Self {
            backend: Arc::clone(&self.backend),
            memory,
            node,
            budget: workspace.budget(),
            common: Arc::clone(&self.common),
        }));
        async move { (workspace.run(request).await, workspace) }
    }

    /// Refuses an admin change that its client may have abandoned while it sent the body.
    pub(super) fn check_arrival(&self) -> Result<(), Problem> {
        let Some(admission) = self.node.admission() else { return Ok(()) };
        admission.arrival().check(self.config.request_timeout).map_err(Problem::from_write)
    }

    /// Starts a deletion of all the keys in a listing.
    pub(super) fn start_bulk_delete(&self, options: DbOptions) -> BulkDelete {
        if let Some(admission) = self.node.admission() {
            admission.start_bulk_delete();
        }
        BulkDelete::start(&self.db(options))
    }

    /// Charges the request to the rate limits as a batch. Without this call, it is charged once, at its first
    /// operation.
    pub(super) fn admit(&self, counts: impl FnOnce() -> RequestCounts) -> Result<(), Problem> {
        let Some(admission) = self.node.admission() else { return Ok(()) };
        admission.admit(counts).map_err(|denied| Problem::from(&denied))
    }

    pub(super) const fn budget(&self) -> &RequestBudget {
        &self.budget
    }

    /// Creates the state for `caller`, connecting from the given address.
    pub(super) fn for_caller(&self, caller: Caller, from: Option<IpAddr>) -> SharedApi {
        let (node, access) = (Arc::clone(&self.unguarded), self.config.access.clone());
        let client = GuardedBackend::new(node, access, self.config.without_users, caller, from);
        Self::from_parts(client, Arc::clone(&self.common))
    }

    /// A database handle with this client's permissions and budget.
    pub(super) fn db(&self, options: DbOptions) -> Db<'_> {
        let db = Db::new(&*self.node, self.config.request_timeout, self.config.max_object_bytes);
        let db = db.with_budget(&self.budget).with_quorum(options.quorum);
        if let Some(timeout) = options.timeout { db.with_total_timeout(timeout) } else { db }
    }

    /// Fails if `bucket` was replaced when its Redis database was made strong.
    pub(super) fn check_not_replaced(&self, bucket: &BucketName) -> Result<(), Problem> {
        let Some(strong) = self.backend.view().lifecycles.replacement(bucket) else {
            return Ok(());
        };
        Err(Problem::new(
            kind::DATABASE_STRONG,
            format!("{bucket} was made strong: use the bucket {strong}"),
        ))
    }

    /// Checks that the client has these permissions on an object.
    pub(super) fn authorize(
        &self,
        permissions: &[Permission],
        key: &ObjectKey,
    ) -> Result<(), Problem> {
        self.backend
            .authorize(permissions, Resource::Key(key))
            .map_err(|denied| Problem::from(&denied))
    }
}

/// The first request id, which differs between nodes and between restarts. Ids only label requests, so they
/// may be predictable.
fn first_id(backend: &dyn Backend) -> u64 {
    backend.me().get().rotate_left(32) ^ clock::now().as_millis() << 20
}
