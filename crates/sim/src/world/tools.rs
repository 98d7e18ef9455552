//! The operator's tools as they are shipped, and the `tools` checker.
//!
//! ```text
//! episodes      run a tool beside an application, kill it, and run it again
//! transfers     the episodes of import and export
//! claims        hold verify, the status and safe-to-stop against the disks
//! application   writes unique values, and knows which of them a bucket must and may hold
//! connection    a tool's cluster; `routes` and `feed` have its requests, and `values` their documents
//! storage       a tool's files
//! executor      runs all of this between the world's events
//! ```

mod application;
mod claims;
mod connection;
#[cfg(test)]
pub(super) mod desk;
mod episodes;
mod executor;
mod feed;
mod routes;
mod storage;
mod transfers;
mod values;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use stator_core::membership::admin::{AdminId, AdminResult};
use stator_core::protocol::query::{QueryId, QueryResponse};
use stator_core::quorum::{Level, QuorumSettings};
use tokio::sync::oneshot;

use self::application::Expectation;
use self::episodes::Episode;
use self::executor::Executor;
use super::World;
use crate::event::Event;
use crate::rng::Rng;

const MEAN_INTERVAL: Duration = Duration::from_secs(6);

pub(super) struct Tools {
    rng: Rng,
    executor: Executor,
    episodes: usize,
    expectations: Vec<Expectation>,
    /// The requests that await a node's response.
    admin_requests: BTreeMap<AdminId, oneshot::Sender<AdminResult>>,
    queries: BTreeMap<QueryId, oneshot::Sender<QueryResponse>>,
    last_query: u64,
}

impl fmt::Debug for Tools {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tools").field("episodes", &self.episodes).finish_non_exhaustive()
    }
}

impl Tools {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            executor: Executor::new(rng.child("terminal")),
            rng,
            episodes: 0,
            expectations: Vec::new(),
            admin_requests: BTreeMap::new(),
            queries: BTreeMap::new(),
            last_query: 0,
        }
    }

    /// Kills all tools and applications.
    pub(super) fn stop(&mut self) {
        self.executor.stop();
    }

    pub(super) fn on_admin_response(&mut self, id: AdminId, reply: &AdminResult) {
        if let Some(sender) = self.admin_requests.remove(&id) {
            // The tool may have been killed.
            _ = sender.send(reply.clone());
        }
    }

    pub(super) fn on_query_response(&mut self, id: QueryId, response: QueryResponse) {
        if let Some(sender) = self.queries.remove(&id) {
            _ = sender.send(response);
        }
    }
}

impl World {
    fn tools(&mut self) -> &mut Tools {
        self.tools.as_mut().expect("only a life with tools has their jobs")
    }

    pub(super) fn start_tool(&mut self) {
        let Some(tools) = self.tools.as_mut().filter(|_| !self.healing) else { return };
        tools.episodes += 1;
        let site = tools.rng.index(self.layout.initial_sites);
        let episode = Episode::new(tools.executor.terminal(), tools.episodes, site);
        tools.executor.spawn(episode.run(self.layout.has_regions));
        let delay = tools.rng.exponential(MEAN_INTERVAL);
        self.schedule(delay, Event::StartTool);
    }

    /// Reads the buckets that the episodes have left.
    pub(super) fn check_tools(&mut self) {
        for expectation in self.tools.take().into_iter().flat_map(|tools| tools.expectations) {
            if expectation.is_void_after(self.data_loss_at) {
                continue;
            }
            self.stats.tool_runs_checked += 1;
            for key in expectation.keys() {
                let result = Rc::new(RefCell::new(None));
                let slot = Rc::clone(&result);
                let name = key.clone();
                let read = async move |node: super::tasks::SimulatedNode| {
                    let r = (!name.bucket().is_strong()).then_some(Level::All);
                    let db =
                        node.db().with_quorum(QuorumSettings { r, ..QuorumSettings::default() });
                    db.get(&name).await.map(|reply| values::object(&name, &reply, db.now()))
                };
                self.spawn(self.node_for_task(0), read, move |_, read| drop(slot.replace(read)));
                self.finish_tasks();
                let violation = match result.take() {
                    Some(Ok(object)) => expectation.check(&key, &object),
                    failure => Some(format!("the final read of {key} has returned {failure:?}")),
                };
                self.history.tools.extend(violation);
            }
        }
    }
}
