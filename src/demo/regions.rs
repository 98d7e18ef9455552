//! The tour of `stator demo --regions`: two distant regions, a cut, and a cart that is filled on both sides.

use serde_json::{Value, json};
use stator_client::{Client, ClientError, Fetched, Outcome};
use stator_core::quorum::Level;
use tokio::time::Instant;

use crate::demo::cart::{
    CART, context_of, ensure, expect_siblings, expect_value, fetch, new, options, put, text,
};
use crate::demo::link::{DELAY, Link};
use crate::demo::narrator::Narrator;
use crate::demo::processes::Cluster;
use crate::demo::ring;
use crate::demo::wait::poll_until;
use crate::failure::Failure;

/// The region of each node.
pub(super) const REGIONS: [&str; 6] = ["eu", "eu", "eu", "us", "us", "us"];

const FIRST_CART: &str = r#"["milk"]"#;
const CARTS: [&str; 2] = [r#"["milk","eggs"]"#, r#"["milk","tea"]"#];
const MERGED_CART: &str = r#"["milk","eggs","tea"]"#;

/// Runs all steps; returns whether all succeeded.
pub(super) async fn run_all(
    narrator: &Narrator,
    cluster: &mut Cluster,
    clients: &[Client],
    link: &Link,
) -> Result<bool, Failure> {
    let title =
        format!("Two regions, {} ms apart: n1 to n3 in eu, n4 to n6 in us", 2 * DELAY.as_millis());
    let sides = [&clients[0], &clients[REGIONS.len() - 1]];
    Ok(narrator.step(1, &title, ring::form(narrator, cluster, clients)).await?
        && narrator
            .step(2, "A put waits for one region, or for both", distance(narrator, sides))
            .await?
        && narrator
            .step(
                3,
                "The link is cut: both sides fill the cart",
                cut(narrator, cluster, sides, link),
            )
            .await?
        && narrator
            .step(
                4,
                "The link is back: the carts are merged",
                merge(narrator, cluster, sides, link),
            )
            .await?)
}

fn waiting_for_both(client: &Client) -> Client {
    Client::new(client.endpoint().clone().with_region_confirms(Level::Count(2)))
}

async fn distance(narrator: &Narrator, [eu, us]: [&Client; 2]) -> Result<Value, Failure> {
    let timed_put = async |client: &Client| {
        let context = context_of(&fetch(client).await?);
        let started_at = Instant::now();
        put(client, FIRST_CART, context.as_ref()).await.map(|_| started_at.elapsed())
    };
    let (local, both) = (timed_put(eu).await?, timed_put(&waiting_for_both(eu)).await?);
    narrator.print(&format!(
        "  A put in eu takes {} ms. It reaches us a moment later.",
        local.as_millis()
    ))?;
    narrator.print(&format!(
        "  With region_confirms=2 it takes {} ms, and would outlive eu.",
        both.as_millis()
    ))?;
    ensure(both >= 2 * DELAY, "the put did not wait for the other region")?;
    let cart = expect_value(fetch(us).await?)?;
    narrator.print(&format!("  Read in us: {}", text(&cart.value)))?;
    ensure(cart.value == FIRST_CART, "the value read is not the one written")?;
    Ok(json!({ "local_ms": local.as_millis(), "both_ms": both.as_millis() }))
}

async fn cut(
    narrator: &Narrator,
    cluster: &mut Cluster,
    sides: [&Client; 2],
    link: &Link,
) -> Result<Value, Failure> {
    link.set_cut(true);
    for ((client, region), cart) in sides.into_iter().zip(["eu", "us"]).zip(CARTS) {
        put(client, cart, context_of(&fetch(client).await?).as_ref()).await?;
        let read = expect_value(fetch(client).await?)?;
        narrator.print(&format!("  {region} writes and reads {}", text(&read.value)))?;
        ensure(read.value == cart, "the value read is not the one written")?;
    }
    poll_until(cluster, "eu has not noticed the cut", async || {
        let members = sides[0].cluster().await.ok()?.members;
        (members.iter().filter(|member| member.is_down()).count() == REGIONS.len() / 2)
            .then_some(())
    })
    .await?;
    match waiting_for_both(sides[0]).put(CART, new("[]"), None, &options()).await {
        Err(ClientError::Problem(problem)) if problem.outcome == Outcome::Refused => {
            narrator.print(&format!("  A put with region_confirms=2 is refused: {problem}"))?;
        }
        other => {
            return Err(Failure::new(format!(
                "a put with region_confirms=2 was not refused: {other:?}"
            )));
        }
    }
    Ok(json!({ "written": CARTS.len() }))
}

async fn merge(
    narrator: &Narrator,
    cluster: &mut Cluster,
    [eu, us]: [&Client; 2],
    link: &Link,
) -> Result<Value, Failure> {
    link.set_cut(false);
    let started_at = Instant::now();
    let conflict = poll_until(cluster, "eu has not received the other cart", async || {
        expect_siblings(fetch(eu).await.ok()?).ok()
    })
    .await?;
    let seconds = started_at.elapsed().as_secs_f64();
    let mut values: Vec<String> =
        conflict.siblings.iter().map(|sibling| text(&sibling.value)).collect();
    values.sort();
    narrator.print(&format!(
        "  After {seconds:.1} s, eu has both as siblings: {}",
        values.join("  and  ")
    ))?;
    ensure(values == CARTS, "the siblings are not the two values written")?;
    put(eu, MERGED_CART, conflict.context.as_ref()).await?;
    poll_until(cluster, "us has not received the merged cart", async || {
        matches!(fetch(us).await, Ok(Fetched::Object(cart)) if cart.value == MERGED_CART)
            .then_some(())
    })
    .await?;
    narrator.print(&format!(
        "  A put with the context of both replaces them. Read in us: {MERGED_CART}"
    ))?;
    Ok(json!({ "siblings": values.len(), "seconds": seconds }))
}
