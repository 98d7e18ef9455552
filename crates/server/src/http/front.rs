//! What all routes of the HTTP API share.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_client::StalenessDocument;
use stator_core::access::Permission;
use stator_core::object::{BucketName, ObjectKey};
use stator_db::{Db, RequestBudget};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::access::{Admission, Caller, Counts, Guarded, On};
use crate::backend::Backend;
use crate::clock;
use crate::freeze::Arrival;
use crate::http::HttpConfig;
use crate::http::console_state::ConsoleState;
use crate::http::counted::Counted;
use crate::http::history::History;
use crate::http::problem::{Problem, kind};
use crate::http::query::DbOptions;
use crate::http::requests::Requests;
use crate::local::LocalNode;
use crate::memory::{IsNext, Memory, Workspace};
use crate::workers::Placement;

pub(super) type Shared = Arc<Front>;

/// The API for one client: its rights apply to everything that the node is asked.
pub(super) struct Front {
    pub(super) backend: Arc<dyn Backend>,
    /// The same, to ask what the client may do.
    pub(super) client: Arc<Guarded>,
    /// Within the share of the client's user.
    pub(super) memory: Memory,
    node: LocalNode,
    /// Counts nothing outside [`Self::execute`].
    budget: RequestBudget,
    common: Arc<Common>,
}

impl std::ops::Deref for Front {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

/// What the requests of all clients share.
pub(super) struct Common {
    /// The node without checks of rights. Its caller has to check them first.
    pub(super) unguarded: Arc<dyn Backend>,
    pub(super) config: HttpConfig,
    /// How long the next piece of a request's body may take.
    pub(super) patience: Duration,
    pub(super) requests: Requests,
    /// The node's last ten minutes.
    pub(super) history: History,
    /// The last estimate of how stale reads may be, for the common settings.
    pub(super) staleness: Mutex<Option<(Instant, Arc<StalenessDocument>)>>,
    /// What the nodes have last counted of everything that is stored.
    pub(super) stored: Mutex<Option<Arc<Counted>>>,
    /// What the console's pages share.
    pub(super) console: ConsoleState,
    /// The runtime for routes that are not about single objects, which must not hold up a shard.
    pub(super) runtime: Handle,
}

impl Front {
    /// The API for the node itself. Must be called on the API's own runtime.
    pub(super) fn new(node: Arc<dyn Backend>, config: HttpConfig, patience: Duration) -> Shared {
        let client =
            Guarded::new(Arc::clone(&node), config.access.clone(), (Caller::Operator, None));
        let common = Arc::new(Common {
            requests: Requests::numbered_from(first_id(&*node)),
            unguarded: node,
            patience,
            history: History::default(),
            staleness: Mutex::default(),
            stored: Mutex::default(),
            console: ConsoleState::new(config.tls.clone()),
            config,
            runtime: Handle::current(),
        });
        Self::with(client, common)
    }

    fn with(client: Guarded, common: Arc<Common>) -> Shared {
        let client = Arc::new(client);
        let backend: Arc<dyn Backend> = Arc::<Guarded>::clone(&client);
        let (node, memory) = (LocalNode::Own(Arc::clone(&backend)), common.config.memory.clone());
        Arc::new(Self { backend, client, memory, node, budget: RequestBudget::default(), common })
    }

    /// Executes a request within the client's limits and the node's memory. Long work moves to a worker. A request within
    /// another, such as an operation of a batch, is admitted with that one. The workspace holds the memory for the result.
    pub(super) fn execute<T: Send + 'static, F: FnOnce(Shared) -> BoxFuture<'static, T>>(
        &self,
        is_next: Option<IsNext>,
        request: F,
    ) -> impl Future<Output = (T, Arc<Workspace>)> + Send + use<T, F> {
        self.execute_since(None, is_next, request)
    }

    /// Like [`Self::execute`], for a request that may have waited in its socket since `arrival`.
    pub(super) fn execute_since<T: Send + 'static, F: FnOnce(Shared) -> BoxFuture<'static, T>>(
        &self,
        arrival: Option<Arrival>,
        is_next: Option<IsNext>,
        request: F,
    ) -> impl Future<Output = (T, Arc<Workspace>)> + Send + use<T, F> {
        let admission = match &self.node {
            LocalNode::Request(admission) => Arc::clone(admission),
            LocalNode::Own(_) => {
                let arrival = arrival.unwrap_or_else(|| self.config.freezes.arrival_now());
                Arc::new(Admission::new(&self.client, &self.config.memory, arrival))
            }
        };
        let workspace = Workspace::new(admission.memory.clone(), Placement::default(), is_next);
        let request = request(Arc::new(Self {
            backend: Arc::clone(&self.backend),
            client: Arc::clone(&self.client),
            memory: admission.memory.clone(),
            node: LocalNode::Request(admission),
            budget: workspace.budget(),
            common: Arc::clone(&self.common),
        }));
        async move { (workspace.run(request).await, workspace) }
    }

    /// Counts the request as a batch. Otherwise it counts once, at its first operation.
    pub(super) fn admit(&self, counts: impl FnOnce() -> Counts) -> Result<(), Problem> {
        let LocalNode::Request(admission) = &self.node else { return Ok(()) };
        admission.admit(counts).map_err(|denied| Problem::from(&denied))
    }

    pub(super) const fn budget(&self) -> &RequestBudget {
        &self.budget
    }

    /// The API for a client at this address.
    pub(super) fn of(&self, caller: Caller, from: Option<IpAddr>) -> Shared {
        let (node, access) = (Arc::clone(&self.unguarded), self.config.access.clone());
        Self::with(Guarded::new(node, access, (caller, from)), Arc::clone(&self.common))
    }

    /// The database, as this client may use it.
    pub(super) fn db(&self, options: DbOptions) -> Db<'_> {
        let db = Db::new(&self.node, self.config.request_timeout, self.config.max_object_bytes);
        let db = db.with_budget(&self.budget).with_quorum(options.quorum);
        if let Some(timeout) = options.timeout { db.with_total_timeout(timeout) } else { db }
    }

    /// Refuses the old bucket of a Redis database that was made strong.
    pub(super) fn check_in_use(&self, bucket: &BucketName) -> Result<(), Problem> {
        let Some(strong) = self.backend.view().lifecycles.replacement(bucket) else {
            return Ok(());
        };
        Err(Problem::new(
            kind::DATABASE_STRONG,
            format!("{bucket} was made strong: use the bucket {strong}"),
        ))
    }

    /// Refuses a client without these rights on an object.
    pub(super) fn may(&self, rights: &[Permission], key: &ObjectKey) -> Result<(), Problem> {
        self.client.may_all(rights, On::Key(key)).map_err(|denied| Problem::from(&denied))
    }
}

/// The first number for ids of requests, which differs between nodes and between starts of one node.
/// People use these ids as names, so they need not be secret.
fn first_id(backend: &dyn Backend) -> u64 {
    backend.me().get().rotate_left(32) ^ clock::now().as_millis() << 20
}
