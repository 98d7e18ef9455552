//! The tour's steps in order, numbered as in the manual.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use serde_json::{Value, json};
use stator_bench::{Distribution, LoadPlan, Servers, Targets, ValueSize, measure};
use stator_client::{Client, ClientError, Context, Fetched, ObjectName, Outcome, Written};

use crate::bench::{latencies, time};
use crate::demo::cart::{CART, context_of, expect, fetch, new, one, options, put, several, text};
use crate::demo::failures;
use crate::demo::growth;
use crate::demo::narrator::Narrator;
use crate::demo::ports::NodePorts;
use crate::demo::processes::Cluster;
use crate::demo::ring;
use crate::failure::Failure;

const OTHER: ObjectName<'static> = ObjectName { bucket: b"carts", key: b"mallory" };

/// Runs all steps; returns whether all succeeded.
pub(super) async fn all(
    narrator: &Narrator,
    cluster: &mut Cluster,
    mut clients: Vec<Client>,
    newcomer: &NodePorts,
) -> Result<bool, Failure> {
    let title = format!("{} nodes up, one ring", clients.len());
    if !narrator.step(1, &title, ring::form(narrator, cluster, &clients)).await? {
        return Ok(false);
    }
    let title = "A shopping cart: put and get";
    let mut held = narrator.step(2, title, cart(narrator, &clients)).await?;

    let title = "Two phones, one cart: siblings are merged";
    held &= narrator.step(3, title, phones(narrator, &clients)).await?;

    let mut killed = Vec::new();
    let title = "kill -9 on the cart's primaries: writes continue";
    let strike = failures::strike(narrator, cluster, &clients, &mut killed);
    held &= narrator.step(4, title, strike).await?;

    let title = "They return: hints are delivered, replicas agree";
    held &= narrator.step(5, title, failures::back(narrator, cluster, &clients, &killed)).await?;

    let title = "A store is lost: anti-entropy refills it";
    held &= narrator.step(6, title, failures::lost(narrator, cluster, &clients)).await?;

    let title = format!("{} joins during writes: nothing is lost", newcomer.name);
    let growth = growth::grow(narrator, cluster, &mut clients, newcomer);
    held &= narrator.step(7, &title, growth).await?;

    let title = "A forged context is refused";
    held &= narrator.step(8, title, forged(narrator, &clients)).await?;
    held &= narrator.step(9, "Figures", figures(narrator, cluster, &clients)).await?;
    Ok(held)
}

async fn cart(narrator: &Narrator, clients: &[Client]) -> Result<Value, Failure> {
    let seen = context_of(&fetch(&clients[0]).await?);
    let written = put(&clients[0], "[\"milk\"]", seen.as_ref()).await?;
    let acked = written.replicas.acked;
    narrator.say(&format!(
        "  Put through {}: {acked} replicas acknowledged, {} of them on disk.",
        clients[0].endpoint(),
        written.replicas.durable
    ))?;
    let reader = &clients[clients.len() - 1];
    let object = one(fetch(reader).await?)?;
    narrator.say(&format!("  Read through {}: {}", reader.endpoint(), text(&object.value)))?;
    expect(object.value == "[\"milk\"]", "the value read is not the one written")?;
    let place = clients[0].locate(CART).await?;
    let names: Vec<&str> = place.primaries.iter().map(|node| node.name.as_str()).collect();
    let fallbacks: Vec<&str> = place.fallbacks.iter().map(|node| node.name.as_str()).collect();
    narrator.say(&format!(
        "  The key's MD5, {}, is in partition {}: primaries {}; fallbacks {}.",
        place.token,
        place.partition,
        names.join(", "),
        if fallbacks.is_empty() { "none".to_owned() } else { fallbacks.join(", ") },
    ))?;
    expect(names.len() == 3, "the preference list does not have three primaries")?;
    expect(acked >= 2, "fewer than two replicas acknowledged")?;
    Ok(json!({
        "acked": acked,
        "durable": written.replicas.durable,
        "partition": place.partition,
        "primaries": names,
        "fallbacks": fallbacks,
    }))
}

async fn phones(narrator: &Narrator, clients: &[Client]) -> Result<Value, Failure> {
    let seen = one(fetch(&clients[0]).await?)?.head.context;
    narrator
        .say("  Both phones read [\"milk\"] and its context; both write, through two nodes.")?;
    put(&clients[1], "[\"milk\",\"eggs\"]", seen.as_ref()).await?;
    put(&clients[2], "[\"milk\",\"tea\"]", seen.as_ref()).await?;
    let found = several(fetch(&clients[0]).await?)?;
    let mut values: Vec<String> = found.siblings.iter().map(|s| text(&s.value)).collect();
    values.sort();
    narrator.say(&format!("  Both values are kept as siblings: {}", values.join("  and  ")))?;
    let both = ["[\"milk\",\"eggs\"]", "[\"milk\",\"tea\"]"];
    expect(values == both, "the siblings are not the two values written")?;
    put(&clients[1], "[\"milk\",\"eggs\",\"tea\"]", found.context.as_ref()).await?;
    let merged = one(fetch(&clients[2]).await?)?;
    narrator
        .say(&format!("  A put with the context of both replaces them: {}", text(&merged.value)))?;
    expect(merged.value == "[\"milk\",\"eggs\",\"tea\"]", "the merged value is missing")?;
    Ok(json!({ "siblings": values.len(), "after_merge": 1 }))
}

async fn forged(narrator: &Narrator, clients: &[Client]) -> Result<Value, Failure> {
    let before = one(fetch(&clients[0]).await?)?;
    let Some(context) = before.head.context.clone() else {
        return Err(Failure::new("the cart has no context"));
    };
    let damaged = Context(tampered(&context.0));
    let first = refused(clients[1].put(CART, new("[]"), Some(&damaged), &options()).await)?;
    narrator.say(&format!("  With one letter of the context changed: {first}"))?;
    let second = refused(clients[1].put(OTHER, new("[]"), Some(&context), &options()).await)?;
    narrator.say(&format!("  With the cart's context on another key: {second}"))?;
    let after = one(fetch(&clients[2]).await?)?;
    expect(after.value == before.value, "the cart changed although its put was refused")?;
    let other = clients[2].get(OTHER, &options()).await?;
    expect(matches!(other, Fetched::NotFound { .. }), "the other key was written")?;
    narrator.say("  Nothing was written: only a client that has seen a value can replace it.")?;
    Ok(json!({ "forged": "refused", "foreign": "refused" }))
}

async fn figures(
    narrator: &Narrator,
    cluster: &Cluster,
    clients: &[Client],
) -> Result<Value, Failure> {
    let plan = LoadPlan {
        targets: Targets::Http(clients.iter().map(|client| client.endpoint().clone()).collect()),
        bucket: "figures".to_owned(),
        conns: NonZeroUsize::new(16).expect("sixteen is not zero"),
        pipeline: NonZeroUsize::MIN,
        threads: NonZeroUsize::MIN,
        value_size: ValueSize::fixed(1024),
        keys: NonZeroU32::new(1000).expect("a thousand is not zero"),
        prefix: "1024-".to_owned(),
        distribution: Distribution::Uniform,
        zipf_exponent: 0.0,
        mix: "50/50".parse().map_err(Failure::new)?,
        fill: true,
        rate: None,
        warm_up: Duration::from_millis(500),
        duration: Duration::from_secs(3),
        slot: Duration::from_secs(1),
    };
    narrator.say("  Half puts and half gets of 1 KiB, over 16 connections for 3 s.")?;
    let measured =
        measure(plan, &Servers { pids: cluster.pids(), nodes: Vec::new() }, |_| ()).await?;
    let tally = &measured.tally;
    let rate = tally.operations() as f64 / measured.elapsed.as_secs_f64();
    narrator.say(&format!("  {rate:.0} operations per second"))?;
    for (name, histogram) in [("put", &tally.puts), ("get", &tally.gets)] {
        let at = |quantile| time(histogram.value_at_quantile(quantile));
        narrator.say(&format!(
            "  {name}: p50 {}, p99 {}, p99.9 {}",
            at(0.5),
            at(0.99),
            at(0.999)
        ))?;
    }
    expect(!tally.puts.is_empty() && !tally.gets.is_empty(), "no operation succeeded")?;
    let failures = tally.failures();
    expect(failures == 0, &format!("{failures} operations failed: {:?}", tally.errors))?;
    Ok(json!({
        "operations": tally.operations(),
        "operations_per_second": rate,
        "put": latencies(&tally.puts),
        "get": latencies(&tally.gets),
        "server_cpu_us_per_operation": measured.cpu_per_operation(),
    }))
}

/// The cluster's message when it refused a context; anything else is an error.
fn refused(result: Result<Written, ClientError>) -> Result<String, Failure> {
    match result {
        Ok(_) => Err(Failure::new("a put with a bad context was accepted")),
        Err(ClientError::Problem(problem))
            if problem.slug == "context-invalid" && problem.outcome == Outcome::Refused =>
        {
            Ok(problem.to_string())
        }
        Err(other) => Err(Failure::new(format!("refused, but not for its context: {other}"))),
    }
}

/// The same text with the letter in the middle changed.
fn tampered(text: &str) -> String {
    let middle = text.len() / 2;
    let change = |(place, letter): (usize, char)| match (place == middle, letter) {
        (true, 'A') => 'B',
        (true, _) => 'A',
        (false, letter) => letter,
    };
    text.chars().enumerate().map(change).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tampering_changes_one_letter() {
        for text in ["AAAA", "BBBB", "abc"] {
            let changed = tampered(text);
            let differing = text.chars().zip(changed.chars()).filter(|(a, b)| a != b).count();
            assert_eq!((differing, changed.len()), (1, text.len()), "{text}");
        }
    }
}
