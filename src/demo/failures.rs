//! The tour's failure scenarios: primaries crash and restart, and one node loses its whole store.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use stator_client::{
    Client, Detail, HintsDocument, NewObject, ObjectName, PartitionDocument, RequestOptions,
};
use stator_core::quorum::{Level, QuorumOptions};
use stator_remote::remote;
use stator_status::survey::Survey;
use stator_tool::survey::query_status;
use stator_tool::verify::{Verdict, wait_for_convergence};
use tokio::time::Instant;

use crate::demo::cart::{CART, ensure, expect_value, fetch, new, options, put, text};
use crate::demo::narrator::Narrator;
use crate::demo::processes::Cluster;
use crate::demo::wait::{STALL_TIMEOUT, StallTimer, poll_until};
use crate::failure::Failure;
use crate::output;

/// How many carts are put while nodes are down.
const GUEST_CARTS: usize = 40;
/// The number of objects written before a store is deleted.
const FILL_OBJECTS: usize = 400;
/// The size of each object written by `fill`.
const FILL_OBJECT_BYTES: usize = 1024;
/// The number of concurrent puts while filling the store.
const FILL_CONCURRENCY: usize = 16;

/// Kills some of the cart's primaries and records them in `killed`. Puts still succeed, with fallbacks
/// storing hints for the dead nodes.
pub(super) async fn kill_primaries(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
    killed: &mut Vec<usize>,
) -> Result<Value, Failure> {
    let location = clients[0].locate(CART).await?;
    let primaries: Vec<&str> = location.primaries.iter().map(|node| node.name.as_str()).collect();
    // With fewer than five nodes, there are not enough fallbacks for two dead primaries.
    let count = if clients.len() >= 5 { 2 } else { 1 };
    let victims: Vec<&str> = primaries.iter().rev().take(count).copied().collect();
    for name in &victims {
        let node = cluster.index_of(name)?;
        killed.push(node);
        cluster.kill(node).await?;
    }
    let (dead, primary_names) = (victims.join(" and "), primaries.join(", "));
    narrator.print(&format!("  kill -9 {dead}. The cart's primaries are {primary_names}."))?;

    let alive: Vec<&Client> =
        (0..clients.len()).filter(|node| !killed.contains(node)).map(|n| &clients[n]).collect();
    let start = Instant::now();
    let cart = expect_value(fetch(alive[0]).await?)?;
    let value = "[\"milk\",\"eggs\",\"tea\",\"coffee\"]";
    let acks = put(alive[0], value, cart.head.context.as_ref()).await?.replicas;
    narrator.print(&format!(
        "  Reading and writing the cart took {}: {} nodes acknowledged, {} of them fallbacks.",
        millis(start.elapsed()),
        acks.acked,
        acks.fallbacks
    ))?;
    let mut slowest = Duration::ZERO;
    for guest in 0..GUEST_CARTS {
        let key = format!("guest-{guest}");
        let name = ObjectName { bucket: b"carts", key: key.as_bytes() };
        let start = Instant::now();
        let client = alive[guest % alive.len()];
        client.put(name, new("[\"bread\"]"), None, &options()).await.map_err(|error| {
            Failure::new(format!("put {guest} of {GUEST_CARTS} while {dead} are dead: {error}"))
        })?;
        slowest = slowest.max(start.elapsed());
    }
    narrator.print(&format!(
        "  {GUEST_CARTS} more carts were written, and all writes acknowledged; the slowest took {}.",
        millis(slowest)
    ))?;
    let latest = expect_value(fetch(alive[alive.len() - 1]).await?)?;
    narrator.print(&format!("  Read through another node: {}", text(&latest.value)))?;
    ensure(latest.value == value, "the cart does not have the value written last")?;

    let held_hints = if location.fallbacks.is_empty() {
        narrator.print("  With three nodes, there is no fallback to hold hints.")?;
        Vec::new()
    } else {
        poll_until(cluster, "no node holds hints for the dead nodes", async || {
            let survey = query_status(&remote(alive[0]), Detail::Sums).await.ok()?;
            let held_hints = hints(&survey);
            let has_hints = |name: &&str| held_hints.iter().any(|(_, hints)| hints.owner == *name);
            (victims.iter().all(has_hints) && !is_counting_hints(&survey)).then_some(held_hints)
        })
        .await?
    };
    for (holder, hints) in &held_hints {
        let HintsDocument { owner, objects, bytes, .. } = hints;
        narrator.print(&format!(
            "  {holder} holds {objects} hints for {owner} ({})",
            output::size(*bytes)
        ))?;
    }
    let held_hints: Vec<Value> = held_hints
        .iter()
        .map(|(holder, hints)| {
            json!({ "at": holder, "for": hints.owner, "objects": hints.objects, "bytes": hints.bytes })
        })
        .collect();
    Ok(json!({
        "killed": victims,
        "puts": GUEST_CARTS + 1,
        "acknowledged": GUEST_CARTS + 1,
        "cart": { "primaries": acks.primaries, "fallbacks": acks.fallbacks },
        "slowest_put_ms": slowest.as_millis() as u64,
        "hints": held_hints,
    }))
}

/// Restarts the killed nodes, then waits for hint delivery and for all replicas to converge.
pub(super) async fn restart_nodes(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
    killed: &[usize],
) -> Result<Value, Failure> {
    let start = Instant::now();
    for &node in killed {
        cluster.restart(node)?;
    }
    let names: Vec<String> = killed.iter().map(|&node| cluster.name(node).to_owned()).collect();
    for &node in killed {
        poll_until(cluster, "a restarted node is not ready", async || {
            clients[node].ready().await.ok()
        })
        .await?;
    }
    let ready_time = start.elapsed();
    narrator.print(&format!(
        "  Restarted {}; ready in {}.",
        names.join(" and "),
        seconds(ready_time)
    ))?;
    let after = poll_until(cluster, "not all hints were delivered", async || {
        let survey = query_status(&remote(&clients[0]), Detail::Sums).await.ok()?;
        let all_reported =
            survey.nodes.iter().all(|node| node.response.is_ok()) && !is_counting_hints(&survey);
        (all_reported && hints(&survey).is_empty()).then_some(survey)
    })
    .await?;
    let handoff_time = start.elapsed();
    let delivered: u64 = after.responses().map(|report| report.since_start.hints_delivered).sum();
    narrator.print(&format!(
        "  {delivered} hints delivered; none left after {}.",
        seconds(handoff_time)
    ))?;
    let verdict = ensure_converged(&clients[0]).await?;
    let convergence_time = start.elapsed();
    narrator.print(&format!(
        "  `stator verify`: the replicas of all {} partitions agree, after {}.",
        verdict.partitions,
        seconds(convergence_time)
    ))?;
    for &node in killed {
        let latest = expect_value(clients[node].get(CART, &read_all_options()).await?)?;
        let value = text(&latest.value);
        ensure(value.contains("coffee"), "a restarted node does not have the value written last")?;
        narrator.print(&format!("  Read through {} with R=3: {value}", cluster.name(node)))?;
    }
    Ok(json!({
        "returned": names,
        "ready_seconds": ready_time.as_secs_f64(),
        "hints_delivered": delivered,
        "hints_empty_seconds": handoff_time.as_secs_f64(),
        "agree_seconds": convergence_time.as_secs_f64(),
        "partitions": verdict.partitions,
    }))
}

/// Deletes one node's store, which the other owners refill.
pub(super) async fn lose_store(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
) -> Result<Value, Failure> {
    fill(clients).await?;
    let location = clients[0].locate(CART).await?;
    let primary =
        location.primaries.first().ok_or_else(|| Failure::new("the cart has no primaries"))?;
    let victim = cluster.index_of(&primary.name)?;
    let (client, name) = (&clients[victim], primary.name.as_str());
    let cart = expect_value(fetch(client).await?)?;
    put(client, "[\"milk\"]", cart.head.context.as_ref()).await?;
    let before = replica(client, location.partition).await?;
    ensure_converged(&clients[0]).await?;
    let before_loss =
        exchange_totals(&query_status(&remote(&clients[0]), Detail::Sums).await?, |node| {
            node != name
        });

    cluster.kill(victim).await?;
    let store = cluster.delete_store(victim)?;
    narrator.print(&format!("  kill -9 {name}; rm -r {}; restart {name}.", store.display()))?;
    let start = Instant::now();
    cluster.restart(victim)?;
    poll_until(cluster, "a restarted node is not ready", async || client.ready().await.ok())
        .await?;
    let verdict = ensure_converged(&clients[0]).await?;
    let refill_time = start.elapsed();
    let after = query_status(&remote(&clients[0]), Detail::Sums).await?;
    // The restarted node's counters were reset, so they only count transfers since the loss.
    let total = exchange_totals(&after, |_| true);
    let (objects, bytes) = (total.0 - before_loss.0, total.1 - before_loss.1);
    narrator.print(&format!(
        "  {objects} objects ({}) were copied back from the other replicas; after {}, `stator \
         verify` finds that the replicas of all {} partitions agree.",
        output::size(bytes),
        seconds(refill_time),
        verdict.partitions
    ))?;
    ensure(objects > 0 && bytes > 0, "nothing was refilled")?;
    let readable_replicas =
        poll_until(cluster, "not all of its replicas count in reads again", async || {
            let report = client.node(Detail::Sums).await.ok()?;
            (report.not_counting == 0).then_some(report.replicas)
        })
        .await?;
    let readable_time = start.elapsed();
    narrator.print(&format!(
        "  Its {readable_replicas} replicas count in reads again after {}; until then it accepted writes, \
         and others answered the reads.",
        seconds(readable_time)
    ))?;
    let cart = expect_value(fetch(client).await?)?;
    ensure(cart.value == "[\"milk\"]", "the cart does not have the value written before")?;
    put(client, "[\"milk\",\"honey\"]", cart.head.context.as_ref()).await?;
    let latest = expect_value(clients[0].get(CART, &read_all_options()).await?)?;
    ensure(latest.value == "[\"milk\",\"honey\"]", "a put through the refilled node is missing")?;
    let current = replica(client, location.partition).await?;
    narrator.print(&format!(
        "  It uses new actor ids, so that new versions can't be confused with lost ones: in the \
         cart's partition {} instead of {}.",
        current.actor.as_deref().unwrap_or("?"),
        before.actor.as_deref().unwrap_or("?"),
    ))?;
    ensure(current.actor.is_some() && current.actor != before.actor, "it uses its old actor id")?;
    Ok(json!({
        "lost": name,
        "replicas": readable_replicas,
        "refilled_objects": objects,
        "refilled_bytes": bytes,
        "agree_seconds": refill_time.as_secs_f64(),
        "counts_in_reads_seconds": readable_time.as_secs_f64(),
        "actor_before": before.actor,
        "actor_after": current.actor,
    }))
}

/// Writes filler objects, so that there is data to recover after the store is deleted.
async fn fill(clients: &[Client]) -> Result<(), Failure> {
    let value = Bytes::from(vec![b'.'; FILL_OBJECT_BYTES]);
    let puts = stream::iter(0..FILL_OBJECTS).map(|number| {
        let (client, value) = (&clients[number % clients.len()], value.clone());
        async move {
            let key = format!("goods/{number}");
            let name = ObjectName { bucket: b"shop", key: key.as_bytes() };
            let object = NewObject { value, ..NewObject::default() };
            client.put(name, object, None, &options()).await.map(drop)
        }
    });
    Ok(puts.buffer_unordered(FILL_CONCURRENCY).try_collect::<()>().await?)
}

/// Waits for the cluster to converge, as `stator verify` does. If it stalls, the error gives the reasons.
pub(super) async fn ensure_converged(client: &Client) -> Result<Verdict, Failure> {
    let mut timer = StallTimer::new(Instant::now());
    let verdict = loop {
        let verdict = wait_for_convergence(&remote(client), STALL_TIMEOUT).await?;
        if verdict.is_converged() {
            return Ok(verdict);
        }
        timer.record_progress(verdict.reasons.len() as u64, Instant::now());
        if timer.has_expired(Instant::now()) {
            break verdict;
        }
    };
    let reasons: Vec<String> = verdict.reasons.iter().take(3).map(ToString::to_string).collect();
    let count = verdict.reasons.len();
    let summary = reasons.join("; ");
    Err(Failure::new(format!(
        "the replicas have stopped converging, for {count} reasons: {summary}"
    )))
}

/// All hints, each with the node that stores it.
fn hints(survey: &Survey) -> Vec<(String, HintsDocument)> {
    let held_hints = survey
        .responses()
        .flat_map(|report| report.hints.iter().map(|held_hints| (&report.name, held_hints)));
    held_hints.map(|(holder, held_hints)| (holder.clone(), held_hints.clone())).collect()
}

/// Whether any node is still counting its hints after a restart.
fn is_counting_hints(survey: &Survey) -> bool {
    survey.responses().any(|report| report.counting_hints)
}

/// The objects and bytes transferred by exchanges, summed over the nodes that match `filter`.
fn exchange_totals(survey: &Survey, filter: impl Fn(&str) -> bool) -> (u64, u64) {
    survey.responses().filter(|report| filter(&report.name)).fold(
        (0, 0),
        |(objects, bytes), report| {
            let counters = &report.since_start;
            (objects + counters.exchanged_objects, bytes + counters.exchanged_bytes)
        },
    )
}

/// Fetches the status of a node's replica of `partition`.
async fn replica(client: &Client, partition: u32) -> Result<PartitionDocument, Failure> {
    let report = client.node(Detail::Partitions).await?;
    let replica = report.partitions.into_iter().find(|entry| entry.partition == partition);
    replica.ok_or_else(|| Failure::new(format!("{} is not a replica of the cart", report.name)))
}

/// Options for a read that needs every replica.
fn read_all_options() -> RequestOptions {
    let quorum = QuorumOptions { r: Some(Level::All), ..QuorumOptions::default() };
    RequestOptions { quorum, ..options() }
}

pub(super) fn millis(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

pub(super) fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}
