//! What all routes of the HTTP API share.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_client::StalenessDocument;
use stator_core::access::Right;
use stator_core::object::ObjectKey;
use stator_db::Db;
use stator_node::RequestTag;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::access::{Caller, Guarded, On};
use crate::backend::Backend;
use crate::clock;
use crate::http::HttpConfig;
use crate::http::console_state::ConsoleState;
use crate::http::counted::Counted;
use crate::http::history::History;
use crate::http::problem::{Answer, Problem};
use crate::http::query::DbOptions;
use crate::http::requests::Requests;
use crate::local::LocalNode;
use crate::memory::Memory;

pub(super) type Shared = Arc<Front>;

/// The API for one client: its rights apply to everything that the node is asked.
pub(super) struct Front {
    pub(super) backend: Arc<dyn Backend>,
    /// The same, to ask what the client may do.
    pub(super) client: Arc<Guarded>,
    node: LocalNode,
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
    pub(super) memory: Memory,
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
    /// The runtime for long computations.
    pub(super) runtime: Handle,
}

impl Front {
    /// The API for the node itself. Must be called on the API's own runtime.
    pub(super) fn new(node: Arc<dyn Backend>, config: HttpConfig, patience: Duration) -> Shared {
        let memory = Memory::of(config.memory_bytes);
        let client =
            Guarded::new(Arc::clone(&node), config.access.clone(), (Caller::Operator, None));
        let common = Arc::new(Common {
            requests: Requests::numbered_from(first_id(&*node)),
            unguarded: node,
            memory,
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
        let node = LocalNode(Arc::<Guarded>::clone(&client));
        Arc::new(Self { backend: Arc::<Guarded>::clone(&client), client, node, common })
    }

    /// The API for a client at this address.
    pub(super) fn of(&self, caller: Caller, from: Option<IpAddr>) -> Shared {
        let (node, access) = (Arc::clone(&self.unguarded), self.config.access.clone());
        Self::with(Guarded::new(node, access, (caller, from)), Arc::clone(&self.common))
    }

    /// The database, as this client may use it.
    pub(super) fn db(&self, options: DbOptions) -> Db<'_> {
        let db = Db::new(&self.node, self.config.request_timeout, self.config.max_object_bytes);
        let db = db.with_quorum(options.quorum);
        if let Some(timeout) = options.timeout { db.within(timeout) } else { db }
    }

    /// Refuses a client without these rights on an object.
    pub(super) fn may(&self, rights: &[Right], key: &ObjectKey) -> Result<(), Problem> {
        self.client.may_all(rights, On::Key(key)).map_err(|denied| Problem::from(&denied))
    }

    /// Runs long computations on the API's own runtime: a connection may be served by a shard's
    /// thread, which must not be held up. The work ends if nobody waits for it any more.
    pub(super) async fn offload(self: Arc<Self>, work: BoxFuture<'static, Answer>) -> Answer {
        let mut task = JoinSet::new();
        match RequestTag::current() {
            Some(tag) => task.spawn_on(tag.scope(work), &self.runtime),
            None => task.spawn_on(work, &self.runtime),
        };
        match task.join_next().await.expect("one task was spawned") {
            Ok(done) => done,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime is shutting down, and the process with it.
                Err(_cancelled) => std::future::pending().await,
            },
        }
    }
}

/// The first number for ids of requests, which differs between nodes and between starts of one node.
/// People use these ids as names, so they need not be secret.
fn first_id(backend: &dyn Backend) -> u64 {
    backend.me().get().rotate_left(32) ^ clock::now().as_millis() << 20
}
