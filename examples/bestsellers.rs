//! Best sellers: counts each book's sales across shops that never wait for each other. The paper (section 1)
//! lists sales rank and best-seller lists among Dynamo's uses.
//!
//! Each book is one object with a count per shop. A shop increments only its own count, so concurrent
//! versions merge by taking each shop's maximum, and the sum is exact.
//!
//! ```text
//! stator demo                       (in another terminal; it prints the exact command for the next line)
//! export STATOR_CLIENT_KEY=$(STATOR_SECRET_FILE=… stator secret --client)   (else over HTTP)
//! cargo run --example bestsellers
//! ```
//!
//! Exits with status 1 if the stored counts don't match the sales.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use stator_client::{Bucket, Merge, RingClient, RingOptions, TypedError};

/// The sales of one book, by shop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sales {
    by_shop: BTreeMap<String, u64>,
}

impl Sales {
    fn total(&self) -> u64 {
        self.by_shop.values().sum()
    }
}

impl Merge for Sales {
    fn merge(siblings: Vec<Self>) -> Self {
        let mut by_shop: BTreeMap<String, u64> = BTreeMap::new();
        for (shop, count) in siblings.into_iter().flat_map(|sales| sales.by_shop) {
            let max = by_shop.entry(shop).or_default();
            *max = count.max(*max);
        }
        Self { by_shop }
    }
}

const BOOKS: [&str; 5] =
    ["Middlemarch", "The Leopard", "Dune", "Invisible Cities", "The Left Hand of Darkness"];
const SHOPS: usize = 6;
const SALES_PER_SHOP: usize = 45;

/// Picks the book for a sale. Each book sells better than the next.
fn book_index(sale: usize) -> usize {
    match sale % 15 {
        0..5 => 0,
        5..9 => 1,
        9..12 => 2,
        12..14 => 3,
        _ => 4,
    }
}

/// Runs all shops concurrently. Returns the stored ranking and the actual sales.
pub(crate) async fn sell(
    options: RingOptions,
) -> Result<(Vec<(u64, String)>, BTreeMap<String, u64>), Box<dyn Error + Send + Sync>> {
    let season = std::process::id();
    let shops = (0..SHOPS).map(|shop| {
        let books: Bucket<Sales> = RingClient::new(options.clone()).bucket("sales");
        tokio::spawn(async move {
            let mut sold: BTreeMap<String, u64> = BTreeMap::new();
            for sale in 0..SALES_PER_SHOP {
                let book = BOOKS[book_index(shop + sale)];
                let count = sold.entry(book.to_owned()).or_default();
                *count += 1;
                // Writing the shop's total instead of an increment is idempotent, so an indeterminate write
                // is safe to repeat.
                books
                    .update(format!("{season}/{book}"), |sales| {
                        sales.by_shop.insert(format!("shop-{shop}"), *count);
                    })
                    .await?;
            }
            Ok::<_, TypedError>(sold)
        })
    });
    let mut sold: BTreeMap<String, u64> = BTreeMap::new();
    for shop in shops.collect::<Vec<_>>() {
        for (book, count) in shop.await?? {
            *sold.entry(book).or_default() += count;
        }
    }
    let books: Bucket<Sales> = RingClient::new(options).bucket("sales");
    let mut ranking = Vec::new();
    for book in BOOKS {
        let sales = books.get(format!("{season}/{book}")).await?;
        ranking.push((sales.value.unwrap_or_default().total(), book.to_owned()));
    }
    ranking.sort_by(|a, b| b.cmp(a));
    Ok((ranking, sold))
}

#[tokio::main]
#[cfg_attr(test, allow(dead_code))]
async fn main() -> ExitCode {
    let result = match RingOptions::from_environment() {
        Ok(options) => sell(options).await,
        Err(error) => Err(error.into()),
    };
    match result {
        Ok((ranking, sold)) => {
            for (rank, (count, book)) in (1..).zip(&ranking) {
                println!("{rank}. {book}: {count} sold");
            }
            let mismatches = ranking
                .iter()
                .filter(|(count, book)| sold.get(book).copied().unwrap_or_default() != *count)
                .count();
            println!("books whose count is wrong: {mismatches}");
            if mismatches == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
