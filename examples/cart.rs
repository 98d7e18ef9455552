//! A shopping cart that is always writable, and loses nothing (the paper, 2.3 and 4.4).
//!
//! One customer's phones and laptops add items to the same cart concurrently. No device waits for another,
//! and every write is acknowledged. The next reader merges the siblings into their union.
//!
//! ```text
//! stator demo                       (in another terminal; it prints the exact command for the next line)
//! export STATOR_CLIENT_KEY=$(STATOR_SECRET_FILE=… stator secret --client)   (else over HTTP)
//! cargo run --example cart
//! ```
//!
//! Exits with status 1 if an acknowledged item is missing.

use std::collections::BTreeSet;
use std::error::Error;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use stator_client::{Bucket, Merge, Outcome, RingClient, RingOptions, TypedError};

/// A cart's contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cart {
    pub(crate) items: BTreeSet<String>,
}

impl Merge for Cart {
    fn merge(siblings: Vec<Self>) -> Self {
        Self { items: siblings.into_iter().flat_map(|cart| cart.items).collect() }
    }
}

/// Adds an item to a customer's cart. Returns whether the write was acknowledged.
pub(crate) async fn add(
    carts: &Bucket<Cart>,
    customer: &str,
    item: &str,
) -> Result<bool, TypedError> {
    let update = carts.update(customer, |cart| {
        cart.items.insert(item.to_owned());
    });
    match update.await {
        Ok(_) => Ok(true),
        // The item may or may not be stored. A shop would show it as "being added".
        Err(TypedError::Client(error)) if error.outcome() == Outcome::Indeterminate => Ok(false),
        Err(error) => Err(error),
    }
}

/// The number of devices that share the cart.
const DEVICES: usize = 8;
/// The number of items that each device adds.
const ITEMS_PER_DEVICE: usize = 25;

/// The acknowledged items and the final cart.
pub(crate) struct ShopResult {
    pub(crate) acknowledged: BTreeSet<String>,
    pub(crate) cart: Cart,
}

/// Shops on all devices concurrently, each with its own client.
pub(crate) async fn shop(options: RingOptions) -> Result<ShopResult, Box<dyn Error + Send + Sync>> {
    let customer = format!("customer-{}", std::process::id());
    let devices = (0..DEVICES).map(|device| {
        let carts: Bucket<Cart> = RingClient::new(options.clone()).bucket("carts");
        let customer = customer.clone();
        tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            for number in 0..ITEMS_PER_DEVICE {
                let item = format!("item-{device}-{number}");
                if add(&carts, &customer, &item).await? {
                    acknowledged.push(item);
                }
            }
            Ok::<_, TypedError>(acknowledged)
        })
    });
    let mut acknowledged = BTreeSet::new();
    for device in devices.collect::<Vec<_>>() {
        acknowledged.extend(device.await??);
    }
    let carts: Bucket<Cart> = RingClient::new(options).bucket("carts");
    let before = carts.get(&customer).await?;
    println!(
        "{DEVICES} devices put {} items into one cart; it is read as {} version(s)",
        acknowledged.len(),
        before.versions
    );
    // A read merges the siblings locally. Writing the result back leaves a single version.
    let (cart, _) = carts.update(&customer, |_| {}).await?;
    let after = carts.get(&customer).await?;
    println!("merged and put back: {} version(s), {} items", after.versions, cart.items.len());
    Ok(ShopResult { acknowledged, cart })
}

#[tokio::main]
#[cfg_attr(test, allow(dead_code))]
async fn main() -> ExitCode {
    let result = match RingOptions::from_environment() {
        Ok(options) => shop(options).await,
        Err(error) => Err(error.into()),
    };
    match result {
        Ok(ShopResult { acknowledged, cart }) => {
            let lost: Vec<_> = acknowledged.difference(&cart.items).collect();
            println!("acknowledged and lost: {}", lost.len());
            if lost.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
