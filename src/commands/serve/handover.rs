//! Hands a node's objects over once it learns that it was removed as dead, and reports what is left.
//!
//! [`stator_tool::rescue::handover`] decides what is sent. The result is kept in the data directory, since a second
//! pass would take objects that were deleted meanwhile for leftovers.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use stator_client::{Client, Credentials, Detail, LeftoversDocument};
use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberStatus};
use stator_core::quote::shell_path;
use stator_node::{Node, NodeHandle, OwnStore};
use stator_remote::remote;
use stator_server::{AccessControl, Tls};
use stator_tool::rescue::Notice;
use stator_tool::rescue::handover::{self, Outcome};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::config::{SecretSource, Settings, admin_token};
use crate::failure::Failure;

/// How often the node checks whether it was removed. The wait also lets the writes in flight reach its disk.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between attempts, and between reports to the members.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const RECORD_FILE: &str = "handover.json";

/// The task that waits for the node's removal.
pub(super) struct Handover {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

/// The result of a finished handover.
#[derive(Serialize, Deserialize)]
struct Record {
    /// The node's ring at the time. A cancelled change may reinstate the node, and a later one remove it again.
    ring: u64,
    /// See [`Outcome::leftovers`].
    leftovers: Option<String>,
    /// The first objects of each kind that were left out.
    objects: Vec<String>,
}

struct RemovedNode {
    handle: NodeHandle,
    store: OwnStore,
    data: PathBuf,
    tls: Tls,
    access: AccessControl,
    admin_token: Option<String>,
}

impl Handover {
    pub(super) fn start(
        node: &Node,
        settings: &Settings,
        secret: &SecretSource,
        tls: &Tls,
        access: &AccessControl,
    ) -> Self {
        let node = RemovedNode {
            handle: node.handle(),
            store: node.own_store(),
            data: settings.data.clone(),
            tls: tls.clone(),
            access: access.clone(),
            admin_token: secret.current.as_deref().map(admin_token),
        };
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Handle::current();
        // Reading the store blocks, so this needs a thread of its own.
        let task = tokio::task::spawn_blocking(move || {
            runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    never = node.run() => match never {},
                }
            });
        });
        Self { stop, task }
    }

    /// Returns once the task has let go of the store. The next start repeats an unfinished handover.
    pub(super) async fn stop(self) {
        drop(self.stop);
        // A panic has been reported by the hook.
        _ = self.task.await;
    }
}

impl RemovedNode {
    async fn run(&self) -> std::convert::Infallible {
        let mut record = self.load_record();
        let mut last_summary = None;
        loop {
            let view = self.handle.view();
            sleep(POLL_INTERVAL).await;
            if !view.dead.contains(&view.me) {
                continue;
            }
            let ring = view.ring_version().0;
            record.take_if(|record| record.ring != ring);
            let leftovers = match &record {
                Some(record) => record.leftovers.clone(),
                None => match self.hand_over(ring).await {
                    Ok(finished) => record.insert(finished).leftovers.clone(),
                    Err(failure) => Some(format!(
                        "has not finished its handover, and keeps trying: {}",
                        failure.cause()
                    )),
                },
            };
            let summary = leftovers.map(|leftovers| self.with_advice(&leftovers));
            if last_summary.as_ref() != Some(&summary) {
                self.announce(summary.as_deref());
                last_summary = Some(summary.clone());
            }
            if let Some(summary) = summary {
                self.report(summary).await;
            }
            sleep(REPEAT_INTERVAL).await;
        }
    }

    /// Anybody may read `/readyz`, so only the log has the names of buckets.
    fn announce(&self, summary: Option<&str>) {
        let mut state = "has handed over all writes that the cluster lacked, and may be stopped";
        if let Some(summary) = summary {
            tracing::warn!("this node {summary}");
            state = "has not handed over everything: see its log, or `stator cluster status`";
        }
        self.handle.explain_removal(format!(
            "this node was removed from the ring. It {state}. To join again, start it with an empty data directory"
        ));
    }

    fn with_advice(&self, leftovers: &str) -> String {
        format!(
            "{leftovers}. Its directory keeps them. If the cluster lacks data, stop the node, and run `stator cluster rescue --data {}` on its machine",
            shell_path(&self.data)
        )
    }

    async fn hand_over(&self, ring: u64) -> Result<Record, Failure> {
        let member = remote(&self.ready_member().await?);
        let objects = RefCell::new(Vec::new());
        let tell = |notice| match notice {
            Notice::Warning(text) => tracing::warn!("{text}"),
            Notice::Row(text) => objects.borrow_mut().push(text),
        };
        let outcome =
            handover::run(&member, self.handle.name(), &|| self.store.rows(), &tell).await?;
        if let Outcome::Sent(totals) = &outcome {
            tracing::info!(
                read = totals.looked_at,
                sent = totals.put_back,
                "the handover has ended"
            );
        }
        let record = Record { ring, leftovers: outcome.leftovers(), objects: objects.into_inner() };
        for object in &record.objects {
            tracing::warn!("{object}");
        }
        let json = serde_json::to_vec_pretty(&record).expect("it has only texts and numbers");
        if let Err(error) = std::fs::write(self.data.join(RECORD_FILE), json) {
            tracing::warn!(%error, "{RECORD_FILE} can't be written, so the next start repeats the handover");
        }
        Ok(record)
    }

    /// A missing or torn record only makes the node repeat its handover.
    fn load_record(&self) -> Option<Record> {
        serde_json::from_slice(&std::fs::read(self.data.join(RECORD_FILE)).ok()?).ok()
    }

    async fn ready_member(&self) -> Result<Client, Failure> {
        let mut cause = "none answers at its last known address".to_owned();
        for member in self.members().await {
            match member.ready().await {
                Ok(()) => return Ok(member),
                Err(error) => cause = error.to_string(),
            }
        }
        Err(Failure::new(format!("no member's HTTP port is ready ({cause})")))
    }

    async fn report(&self, summary: String) {
        let mut leftovers = LeftoversDocument::default();
        self.handle.name().clone_into(&mut leftovers.node);
        leftovers.summary = summary;
        let members = self.members().await;
        // The report is repeated, and `/readyz` has it too.
        futures_util::future::join_all(
            members.iter().map(|member| member.report_leftovers(&leftovers)),
        )
        .await;
    }

    /// Clients for the other members of this node's last ring that answer.
    async fn members(&self) -> Vec<Client> {
        let Ok(AdminResponse::Status(status)) =
            self.handle.admin(AdminRequest::Status, STATUS_TIMEOUT).await
        else {
            return Vec::new();
        };
        let others = status.members.iter().filter(|member| member.id != self.handle.me());
        let clients = futures_util::future::join_all(others.map(|member| self.connect(member)));
        clients.await.into_iter().flatten().collect()
    }

    /// A removed node learns no new addresses, so a stranger may have this one by now. The admin token goes there only
    /// once the member has answered with its id.
    async fn connect(&self, member: &MemberStatus) -> Option<Client> {
        let endpoint = self.tls.peer_endpoint(&member.addresses.http).ok()?;
        let with_token = |token| Client::new(endpoint.clone().signed_in(Credentials::Token(token)));
        let Some(admin_token) = self.admin_token.clone() else {
            return Some(Client::new(endpoint));
        };
        let visitor = with_token(self.access.status_pass(&self.handle.view().access));
        let report = visitor.node_report(Detail::Sums).await.ok()?;
        (report.node.id == member.id.to_string()).then(|| with_token(admin_token))
    }
}
