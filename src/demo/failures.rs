//! The failures of the tour: primaries die and return, and one node loses its whole store.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use stator_client::{
    Client, Detail, HintsDocument, NewObject, ObjectName, PartitionDocument, RequestOptions,
};
use stator_core::quorum::{Level, QuorumOptions};
use stator_tool::survey::{Survey, query_status};
use tokio::time::Instant;

use crate::demo::cart::{CART, expect, fetch, new, one, options, put, text};
use crate::demo::narrator::Narrator;
use crate::demo::processes::Cluster;
use crate::demo::waiting::{WITHIN, until};
use crate::failure::Failure;
use crate::output;
use crate::verify::{Verdict, until_converged};

/// How many carts are put while nodes are down.
const GUESTS: usize = 40;
/// The number of objects for the lost store, and the length of each in bytes.
const GOODS: usize = 400;
const GOODS_BYTES: usize = 1024;
/// How many of them are put at a time.
const AT_ONCE: usize = 16;

/// Kills primaries of the cart and notes which. Puts continue, and fallbacks store the dead nodes' share.
pub(super) async fn strike(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
    killed: &mut Vec<usize>,
) -> Result<Value, Failure> {
    let place = clients[0].locate(CART).await?;
    let primaries: Vec<&str> = place.primaries.iter().map(|node| node.name.as_str()).collect();
    // With fewer than five nodes, there are not enough fallbacks for two dead primaries.
    let how_many = if clients.len() >= 5 { 2 } else { 1 };
    let struck: Vec<&str> = primaries.iter().rev().take(how_many).copied().collect();
    for name in &struck {
        let node = cluster.place_of(name)?;
        killed.push(node);
        cluster.kill(node).await?;
    }
    let (dead, all) = (struck.join(" and "), primaries.join(", "));
    narrator.say(&format!("  kill -9 {dead}. The cart's primaries are {all}."))?;

    let alive: Vec<&Client> =
        (0..clients.len()).filter(|node| !killed.contains(node)).map(|n| &clients[n]).collect();
    let began = Instant::now();
    let seen = one(fetch(alive[0]).await?)?;
    let value = "[\"milk\",\"eggs\",\"tea\",\"coffee\"]";
    let written = put(alive[0], value, seen.head.context.as_ref()).await?.replicas;
    narrator.say(&format!(
        "  Reading and writing the cart took {}: {} nodes acknowledged, {} of them fallbacks.",
        millis(began.elapsed()),
        written.acked,
        written.fallbacks
    ))?;
    let mut slowest = Duration::ZERO;
    for guest in 0..GUESTS {
        let key = format!("guest-{guest}");
        let name = ObjectName { bucket: b"carts", key: key.as_bytes() };
        let began = Instant::now();
        let client = alive[guest % alive.len()];
        client.put(name, new("[\"bread\"]"), None, &options()).await.map_err(|error| {
            Failure::new(format!("put {guest} of {GUESTS} while {dead} are dead: {error}"))
        })?;
        slowest = slowest.max(began.elapsed());
    }
    narrator.say(&format!(
        "  {GUESTS} more carts were written, and all writes acknowledged; the slowest took {}.",
        millis(slowest)
    ))?;
    let found = one(fetch(alive[alive.len() - 1]).await?)?;
    narrator.say(&format!("  Read through another node: {}", text(&found.value)))?;
    expect(found.value == value, "the cart does not have the value written last")?;

    let held = if place.fallbacks.is_empty() {
        narrator.say("  With three nodes, there is no fallback to hold hints.")?;
        Vec::new()
    } else {
        until(cluster, "no node holds hints for the dead nodes", async || {
            let survey = query_status(alive[0], Detail::Sums).await.ok()?;
            let held = hints(&survey);
            let for_each = |name: &&str| held.iter().any(|(_, hints)| hints.owner == *name);
            (struck.iter().all(for_each) && !counting(&survey)).then_some(held)
        })
        .await?
    };
    for (at, hints) in &held {
        let HintsDocument { owner, objects, bytes, .. } = hints;
        narrator
            .say(&format!("  {at} holds {objects} hints for {owner} ({})", output::size(*bytes)))?;
    }
    let held: Vec<Value> = held
        .iter()
        .map(|(at, hints)| {
            json!({ "at": at, "for": hints.owner, "objects": hints.objects, "bytes": hints.bytes })
        })
        .collect();
    Ok(json!({
        "killed": struck,
        "puts": GUESTS + 1,
        "acknowledged": GUESTS + 1,
        "cart": { "primaries": written.primaries, "fallbacks": written.fallbacks },
        "slowest_put_ms": slowest.as_millis() as u64,
        "hints": held,
    }))
}

/// Restarts the dead nodes: hints are delivered, and in the end all replicas agree.
pub(super) async fn back(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
    killed: &[usize],
) -> Result<Value, Failure> {
    let began = Instant::now();
    for &node in killed {
        cluster.start_again(node)?;
    }
    let names: Vec<String> = killed.iter().map(|&node| cluster.name(node).to_owned()).collect();
    for &node in killed {
        until(cluster, "a restarted node is not ready", async || clients[node].ready().await.ok())
            .await?;
    }
    let ready = began.elapsed();
    narrator.say(&format!("  Restarted {}; ready in {}.", names.join(" and "), seconds(ready)))?;
    let after = until(cluster, "not all hints were delivered", async || {
        let survey = query_status(&clients[0], Detail::Sums).await.ok()?;
        let all_told = survey.nodes.iter().all(|node| node.response.is_ok()) && !counting(&survey);
        (all_told && hints(&survey).is_empty()).then_some(survey)
    })
    .await?;
    let home = began.elapsed();
    let delivered: u64 = after.responses().map(|said| said.since_start.hints_delivered).sum();
    narrator.say(&format!("  {delivered} hints delivered; none left after {}.", seconds(home)))?;
    let verdict = converged(&clients[0]).await?;
    let agreed = began.elapsed();
    narrator.say(&format!(
        "  `stator verify`: the replicas of all {} partitions agree, after {}.",
        verdict.partitions,
        seconds(agreed)
    ))?;
    for &node in killed {
        let found = one(clients[node].get(CART, &everywhere()).await?)?;
        let value = text(&found.value);
        expect(value.contains("coffee"), "a restarted node does not have the value written last")?;
        narrator.say(&format!("  Read through {} with R=3: {value}", cluster.name(node)))?;
    }
    Ok(json!({
        "returned": names,
        "ready_seconds": ready.as_secs_f64(),
        "hints_delivered": delivered,
        "hints_empty_seconds": home.as_secs_f64(),
        "agree_seconds": agreed.as_secs_f64(),
        "partitions": verdict.partitions,
    }))
}

/// Deletes one node's store, which the other owners refill.
pub(super) async fn lost(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
) -> Result<Value, Failure> {
    fill(clients).await?;
    let place = clients[0].locate(CART).await?;
    let first = place.primaries.first().ok_or_else(|| Failure::new("the cart has no primaries"))?;
    let victim = cluster.place_of(&first.name)?;
    let (client, name) = (&clients[victim], first.name.as_str());
    let seen = one(fetch(client).await?)?;
    put(client, "[\"milk\"]", seen.head.context.as_ref()).await?;
    let before = replica(client, place.partition).await?;
    converged(&clients[0]).await?;
    let before_loss = moved(&query_status(&clients[0], Detail::Sums).await?, |node| node != name);

    cluster.kill(victim).await?;
    let store = cluster.lose_store(victim)?;
    narrator.say(&format!("  kill -9 {name}; rm -r {}; restart {name}.", store.display()))?;
    let began = Instant::now();
    cluster.start_again(victim)?;
    until(cluster, "a restarted node is not ready", async || client.ready().await.ok()).await?;
    let verdict = converged(&clients[0]).await?;
    let refilled = began.elapsed();
    let after = query_status(&clients[0], Detail::Sums).await?;
    // The restarted node's counters began at zero, so everything in them has happened since.
    let all = moved(&after, |_| true);
    let (objects, bytes) = (all.0 - before_loss.0, all.1 - before_loss.1);
    narrator.say(&format!(
        "  {objects} objects ({}) were copied back from the other replicas; after {}, `stator \
         verify` finds that the replicas of all {} partitions agree.",
        output::size(bytes),
        seconds(refilled),
        verdict.partitions
    ))?;
    expect(objects > 0 && bytes > 0, "nothing was refilled")?;
    let counting = until(cluster, "not all of its replicas count in reads again", async || {
        let said = client.node(Detail::Sums).await.ok()?;
        (said.not_counting == 0).then_some(said.replicas)
    })
    .await?;
    let counts = began.elapsed();
    narrator.say(&format!(
        "  Its {counting} replicas count in reads again after {}; until then it accepted writes, \
         and others answered the reads.",
        seconds(counts)
    ))?;
    let seen = one(fetch(client).await?)?;
    expect(seen.value == "[\"milk\"]", "the cart does not have the value written before")?;
    put(client, "[\"milk\",\"honey\"]", seen.head.context.as_ref()).await?;
    let found = one(clients[0].get(CART, &everywhere()).await?)?;
    expect(found.value == "[\"milk\",\"honey\"]", "a put through the refilled node is missing")?;
    let now = replica(client, place.partition).await?;
    narrator.say(&format!(
        "  It uses new actor ids, so that new versions can't be confused with lost ones: in the \
         cart's partition {} instead of {}.",
        now.actor.as_deref().unwrap_or("?"),
        before.actor.as_deref().unwrap_or("?"),
    ))?;
    expect(now.actor.is_some() && now.actor != before.actor, "it uses its old actor id")?;
    Ok(json!({
        "lost": name,
        "replicas": counting,
        "refilled_objects": objects,
        "refilled_bytes": bytes,
        "agree_seconds": refilled.as_secs_f64(),
        "counts_in_reads_seconds": counts.as_secs_f64(),
        "actor_before": before.actor,
        "actor_after": now.actor,
    }))
}

/// Stores objects for the store that will be lost.
async fn fill(clients: &[Client]) -> Result<(), Failure> {
    let value = Bytes::from(vec![b'.'; GOODS_BYTES]);
    let puts = stream::iter(0..GOODS).map(|number| {
        let (client, value) = (&clients[number % clients.len()], value.clone());
        async move {
            let key = format!("goods/{number}");
            let name = ObjectName { bucket: b"shop", key: key.as_bytes() };
            let object = NewObject { value, ..NewObject::default() };
            client.put(name, object, None, &options()).await.map(drop)
        }
    });
    Ok(puts.buffer_unordered(AT_ONCE).try_collect::<()>().await?)
}

/// Checks the cluster as `stator verify` does; the error says what prevents convergence.
pub(super) async fn converged(client: &Client) -> Result<Verdict, Failure> {
    let verdict = until_converged(client, WITHIN).await?;
    if verdict.converged() {
        return Ok(verdict);
    }
    let reasons: Vec<String> = verdict.reasons.iter().take(3).map(ToString::to_string).collect();
    let (waited, count) = (WITHIN.as_secs(), verdict.reasons.len());
    let first = reasons.join("; ");
    Err(Failure::new(format!("not converged within {waited} s, for {count} reasons: {first}")))
}

/// All hints, each with the node that stores it.
fn hints(survey: &Survey) -> Vec<(String, HintsDocument)> {
    let held = survey.responses().flat_map(|said| said.hints.iter().map(|held| (&said.name, held)));
    held.map(|(at, held)| (at.clone(), held.clone())).collect()
}

/// Whether any node has started so recently that it still counts its hints.
fn counting(survey: &Survey) -> bool {
    survey.responses().any(|said| said.counting_hints)
}

/// Objects and bytes that exchanges of these nodes have moved.
fn moved(survey: &Survey, by: impl Fn(&str) -> bool) -> (u64, u64) {
    survey.responses().filter(|said| by(&said.name)).fold((0, 0), |(objects, bytes), said| {
        let done = &said.since_start;
        (objects + done.exchanged_objects, bytes + done.exchanged_bytes)
    })
}

/// A node's replica of a partition.
async fn replica(client: &Client, partition: u32) -> Result<PartitionDocument, Failure> {
    let said = client.node(Detail::Partitions).await?;
    let found = said.partitions.into_iter().find(|each| each.partition == partition);
    found.ok_or_else(|| Failure::new(format!("{} is not a replica of the cart", said.name)))
}

/// Options for a read that needs every replica.
fn everywhere() -> RequestOptions {
    let quorum = QuorumOptions { r: Some(Level::All), ..QuorumOptions::default() };
    RequestOptions { quorum, ..options() }
}

pub(super) fn millis(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

pub(super) fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}
