//! The tour's steps in order, numbered as in the manual.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use serde_json::{Value, json};
use stator_bench::{Distribution, LoadPlan, Servers, Targets, ValueSize, measure};
use stator_client::{Client, ClientError, Context, Fetched, ObjectName, Outcome, Written};

use crate::bench::{format_micros, latencies_json};
use crate::demo::cart::{
    CART, context_of, ensure, expect_siblings, expect_value, fetch, new, options, put, text,
};
use crate::demo::failures;
use crate::demo::growth;
use crate::demo::narrator::Narrator;
use crate::demo::ports::NodePorts;
use crate::demo::processes::Cluster;
use crate::demo::ring;
use crate::failure::Failure;

const OTHER_CART: ObjectName<'static> = ObjectName { bucket: b"carts", key: b"mallory" };

/// Runs all steps; returns whether all succeeded.
pub(super) async fn run_all(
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
    let mut passed = narrator.step(2, title, cart(narrator, &clients)).await?;

    let title = "Two phones, one cart: siblings are merged";
    passed &= narrator.step(3, title, phones(narrator, &clients)).await?;

    let mut killed = Vec::new();
    let title = "kill -9 on the cart's primaries: writes continue";
    let outage = failures::kill_primaries(narrator, cluster, &clients, &mut killed);
    passed &= narrator.step(4, title, outage).await?;

    let title = "They return: hints are delivered, replicas agree";
    passed &= narrator
        .step(5, title, failures::restart_nodes(narrator, cluster, &clients, &killed))
        .await?;

    let title = "A store is lost: anti-entropy refills it";
    passed &= narrator.step(6, title, failures::lose_store(narrator, cluster, &clients)).await?;

    let title = format!("{} joins during writes: nothing is lost", newcomer.name);
    let growth = growth::grow(narrator, cluster, &mut clients, newcomer);
    passed &= narrator.step(7, &title, growth).await?;

    let title = "A forged context is refused";
    passed &= narrator.step(8, title, forged_context(narrator, &clients)).await?;
    passed &= narrator.step(9, "Figures", benchmark(narrator, cluster, &clients)).await?;
    Ok(passed)
}

async fn cart(narrator: &Narrator, clients: &[Client]) -> Result<Value, Failure> {
    let context = context_of(&fetch(&clients[0]).await?);
    let written = put(&clients[0], "[\"milk\"]", context.as_ref()).await?;
    let acked = written.replicas.acked;
    narrator.print(&format!(
        "  Put through {}: {acked} replicas acknowledged, {} of them on disk.",
        clients[0].endpoint(),
        written.replicas.durable
    ))?;
    let reader = &clients[clients.len() - 1];
    let object = expect_value(fetch(reader).await?)?;
    narrator.print(&format!("  Read through {}: {}", reader.endpoint(), text(&object.value)))?;
    ensure(object.value == "[\"milk\"]", "the value read is not the one written")?;
    let location = clients[0].locate(CART).await?;
    let names: Vec<&str> = location.primaries.iter().map(|node| node.name.as_str()).collect();
    let fallbacks: Vec<&str> = location.fallbacks.iter().map(|node| node.name.as_str()).collect();
    narrator.print(&format!(
        "  The key's MD5, {}, is in partition {}: primaries {}; fallbacks {}.",
        location.token,
        location.partition,
        names.join(", "),
        if fallbacks.is_empty() { "none".to_owned() } else { fallbacks.join(", ") },
    ))?;
    ensure(names.len() == 3, "the preference list does not have three primaries")?;
    ensure(acked >= 2, "fewer than two replicas acknowledged")?;
    Ok(json!({
        "acked": acked,
        "durable": written.replicas.durable,
        "partition": location.partition,
        "primaries": names,
        "fallbacks": fallbacks,
    }))
}

async fn phones(narrator: &Narrator, clients: &[Client]) -> Result<Value, Failure> {
    let context = expect_value(fetch(&clients[0]).await?)?.head.context;
    narrator
        .print("  Both phones read [\"milk\"] and its context; both write, through two nodes.")?;
    put(&clients[1], "[\"milk\",\"eggs\"]", context.as_ref()).await?;
    put(&clients[2], "[\"milk\",\"tea\"]", context.as_ref()).await?;
    let conflict = expect_siblings(fetch(&clients[0]).await?)?;
    let mut values: Vec<String> = conflict.siblings.iter().map(|s| text(&s.value)).collect();
    values.sort();
    narrator.print(&format!("  Both values are kept as siblings: {}", values.join("  and  ")))?;
    let expected = ["[\"milk\",\"eggs\"]", "[\"milk\",\"tea\"]"];
    ensure(values == expected, "the siblings are not the two values written")?;
    put(&clients[1], "[\"milk\",\"eggs\",\"tea\"]", conflict.context.as_ref()).await?;
    let merged = expect_value(fetch(&clients[2]).await?)?;
    narrator.print(&format!(
        "  A put with the context of both replaces them: {}",
        text(&merged.value)
    ))?;
    ensure(merged.value == "[\"milk\",\"eggs\",\"tea\"]", "the merged value is missing")?;
    Ok(json!({ "siblings": values.len(), "after_merge": 1 }))
}

async fn forged_context(narrator: &Narrator, clients: &[Client]) -> Result<Value, Failure> {
    let before = expect_value(fetch(&clients[0]).await?)?;
    let Some(context) = before.head.context.clone() else {
        return Err(Failure::new("the cart has no context"));
    };
    let damaged = Context(tamper(&context.0));
    let tampered_error =
        expect_invalid_context(clients[1].put(CART, new("[]"), Some(&damaged), &options()).await)?;
    narrator.print(&format!("  With one letter of the context changed: {tampered_error}"))?;
    let wrong_key_error = expect_invalid_context(
        clients[1].put(OTHER_CART, new("[]"), Some(&context), &options()).await,
    )?;
    narrator.print(&format!("  With the cart's context on another key: {wrong_key_error}"))?;
    let after = expect_value(fetch(&clients[2]).await?)?;
    ensure(after.value == before.value, "the cart changed although its put was refused")?;
    let other = clients[2].get(OTHER_CART, &options()).await?;
    ensure(matches!(other, Fetched::NotFound { .. }), "the other key was written")?;
    narrator.print("  Nothing was written: only a client that has seen a value can replace it.")?;
    Ok(json!({ "forged": "refused", "foreign": "refused" }))
}

async fn benchmark(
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
    narrator.print("  Half puts and half gets of 1 KiB, over 16 connections for 3 s.")?;
    let measurement =
        measure(plan, &Servers { pids: cluster.pids(), nodes: Vec::new() }, |_| ()).await?;
    let tally = &measurement.tally;
    let rate = tally.operations() as f64 / measurement.elapsed.as_secs_f64();
    narrator.print(&format!("  {rate:.0} operations per second"))?;
    for (name, histogram) in [("put", &tally.puts), ("get", &tally.gets)] {
        let latency = |quantile| format_micros(histogram.value_at_quantile(quantile));
        narrator.print(&format!(
            "  {name}: p50 {}, p99 {}, p99.9 {}",
            latency(0.5),
            latency(0.99),
            latency(0.999)
        ))?;
    }
    let is_dev_build = cfg!(debug_assertions);
    if is_dev_build {
        narrator.print("  These figures are from a dev build, which is many times slower.")?;
        narrator.print("  For real use and for benchmarks: cargo run --release -- demo")?;
    }
    ensure(!tally.puts.is_empty() && !tally.gets.is_empty(), "no operation succeeded")?;
    let failures = tally.failures();
    ensure(failures == 0, &format!("{failures} operations failed: {:?}", tally.errors))?;
    Ok(json!({
        "dev_build": is_dev_build,
        "operations": tally.operations(),
        "operations_per_second": rate,
        "put": latencies_json(&tally.puts),
        "get": latencies_json(&tally.gets),
        "server_cpu_us_per_operation": measurement.cpu_per_operation(),
    }))
}

/// Checks that a put was refused because of an invalid context, and returns the error message.
fn expect_invalid_context(result: Result<Written, ClientError>) -> Result<String, Failure> {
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

/// Returns `text` with its middle character changed.
fn tamper(text: &str) -> String {
    let middle = text.len() / 2;
    let change = |(index, letter): (usize, char)| match (index == middle, letter) {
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
            let changed = tamper(text);
            let differing = text.chars().zip(changed.chars()).filter(|(a, b)| a != b).count();
            assert_eq!((differing, changed.len()), (1, text.len()), "{text}");
        }
    }
}
