//! The tour's ring change: a node joins while writes continue.
//!
//! Sections 4.9 and 6.2 of the paper. An operator reviews and commits the plan, and the data moves to its new
//! owners. No write acknowledged during the move may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use stator_client::human::natural_order;
use stator_client::{Client, Detail, PlanDocument, TransitionDocument};
use tokio::time::Instant;

use crate::demo::cart::ensure;
use crate::demo::failures::{ensure_converged, millis, seconds};
use crate::demo::narrator::Narrator;
use crate::demo::ports::NodePorts;
use crate::demo::processes::Cluster;
use crate::demo::ring::{check_balance, draw};
use crate::demo::wait::{poll_until, poll_with_progress};
use crate::demo::writer::{WriteStats, Writer};
use crate::failure::Failure;
use crate::output;

/// How often progress is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Adds a node to the cluster, and appends a client for it to `clients`.
pub(super) async fn grow(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &mut Vec<Client>,
    newcomer: &NodePorts,
) -> Result<Value, Failure> {
    let (founder, name) = (clients[0].clone(), newcomer.name.as_str());
    cluster.add(newcomer)?;
    let plan = poll_until(cluster, "the join is not staged", async || {
        let plan = founder.plan().await.ok()?;
        let is_staged = plan.changes.iter().any(|change| change.node == name);
        let is_settled = founder.cluster().await.ok()?.transition.is_none();
        (is_staged && is_settled).then_some(plan)
    })
    .await?;
    let partitions =
        plan.moves.iter().map(|transfer| transfer.partition).collect::<BTreeSet<_>>().len();
    narrator.print(&format!(
        "  {name} starts with --join. `stator cluster plan` shows the shares before and after:"
    ))?;
    draw(narrator, &shares_before(&plan))?;
    narrator.print("")?;
    draw(narrator, &shares_after(&plan))?;
    narrator.print(&format!(
        "  {} replicas of {partitions} partitions will move. Start a writer, then run \
         `stator cluster commit --version {}`.",
        plan.moves.len(),
        plan.version
    ))?;

    let new_client = Client::new(newcomer.endpoint());
    let mut all_clients = clients.clone();
    all_clients.push(new_client.clone());
    let writer = Writer::start(all_clients.clone());
    poll_until(cluster, "no write is acknowledged", async || {
        (writer.acknowledged() > 0).then_some(())
    })
    .await?;
    let started_at = Instant::now();
    founder.commit(plan.version).await?;
    let mut progress = Progress { narrator, started_at, last_report: started_at };
    poll_with_progress(cluster, "the change is not settled", async |timer| {
        if new_client.ready().await.is_ok() {
            writer.enable_last_node();
        }
        if let Some(transition) = founder.cluster().await.ok()?.transition {
            timer.record_progress(transition.partitions_left, Instant::now());
            progress.report(&transition, &writer);
            return None;
        }
        check_settled(&all_clients, plan.version).await
    })
    .await?;
    let elapsed = started_at.elapsed();
    let stats = writer.stop().await?;
    let counters = new_client.node(Detail::Sums).await?.since_start;
    let (objects, bytes) = (counters.exchanged_objects, output::size(counters.exchanged_bytes));
    narrator.print(&format!(
        "  Settled after {}: {name} has fetched {objects} objects ({bytes}), and the previous \
         owners have dropped their copies.",
        seconds(elapsed)
    ))?;
    let lost = check_writes(narrator, &stats, &all_clients).await?;
    check_shares(&all_clients, &plan).await?;
    let verdict = ensure_converged(&founder).await?;
    narrator.print(&format!(
        "  `stator verify`: the replicas of all {} partitions agree.",
        verdict.partitions
    ))?;
    *clients = all_clients;
    Ok(json!({
        "joined": name,
        "ring_version": plan.version,
        "replicas_moved": plan.moves.len(),
        "partitions_moved": partitions,
        "shares": plan.members,
        "seconds": elapsed.as_secs_f64(),
        "pulled_objects": counters.exchanged_objects,
        "pulled_bytes": counters.exchanged_bytes,
        "puts": {
            "acknowledged": stats.acknowledged(),
            "refused": stats.refused,
            "indeterminate": stats.indeterminate,
            "lost": lost,
            "slowest_ms": stats.max_latency.as_millis() as u64,
        },
    }))
}

/// Periodically reports the progress of the transfer.
struct Progress<'a> {
    narrator: &'a Narrator,
    started_at: Instant,
    last_report: Instant,
}

impl Progress<'_> {
    fn report(&mut self, transition: &TransitionDocument, writer: &Writer) {
        if self.last_report.elapsed() < REPORT_INTERVAL {
            return;
        }
        self.last_report = Instant::now();
        let text = format!(
            "  after {}: {} of {} partitions are still moving; {} puts acknowledged so far",
            seconds(self.started_at.elapsed()),
            transition.partitions_left,
            transition.partitions,
            writer.acknowledged()
        );
        // A closed stdout is detected at the end of the step.
        let _ = self.narrator.print(&text);
    }
}

/// Returns `Some` once every node has ring `version` and no transfer is in progress.
async fn check_settled(clients: &[Client], version: u64) -> Option<()> {
    for client in clients {
        let view = client.cluster().await.ok()?;
        if view.ring_version < version || view.transition.is_some() {
            return None;
        }
    }
    Some(())
}

/// Reads back all acknowledged writes. Fails if any write was lost or refused.
async fn check_writes(
    narrator: &Narrator,
    stats: &WriteStats,
    clients: &[Client],
) -> Result<usize, Failure> {
    let lost = stats.count_lost(clients).await?;
    let WriteStats { refused, indeterminate, max_latency, first_error, .. } = stats;
    narrator.print(&format!(
        "  Meanwhile, {} puts were acknowledged, {refused} refused, {indeterminate} indeterminate; \
         the slowest took {}. After reading them back through other nodes: {lost} lost.",
        stats.acknowledged(),
        millis(*max_latency)
    ))?;
    ensure(lost == 0, &format!("{lost} acknowledged puts are lost"))?;
    let first_error = first_error.as_deref().unwrap_or_default();
    ensure(
        *refused == 0,
        &format!("{refused} puts were refused; the first error was: {first_error}"),
    )?;
    Ok(lost)
}

/// Checks that every node reports the planned shares.
async fn check_shares(clients: &[Client], plan: &PlanDocument) -> Result<(), Failure> {
    let planned = shares_after(plan);
    for client in clients {
        let members = client.cluster().await?.members;
        for (name, share) in &planned {
            let member = members.iter().find(|member| member.name == *name);
            let matches_plan = member.is_some_and(|member| (member.share - share).abs() < 1e-6);
            ensure(
                matches_plan,
                &format!("{} does not report the planned share of {name}", client.endpoint()),
            )?;
        }
    }
    check_balance(&planned.iter().map(|(_, share)| *share).collect::<Vec<_>>())
}

fn shares_before(plan: &PlanDocument) -> Vec<(String, f64)> {
    let owners = plan.members.iter().filter(|member| member.share_before > 0.0);
    sort_by_name(owners.map(|member| (member.name.clone(), member.share_before)).collect())
}

fn shares_after(plan: &PlanDocument) -> Vec<(String, f64)> {
    sort_by_name(
        plan.members.iter().map(|member| (member.name.clone(), member.share_after)).collect(),
    )
}

/// Sorts the shares by node name, since a plan lists members by id.
fn sort_by_name(mut shares: Vec<(String, f64)>) -> Vec<(String, f64)> {
    shares.sort_by(|(a, _), (b, _)| natural_order(a, b));
    shares
}
