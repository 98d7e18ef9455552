//! The keys of a bucket that begin with a prefix, in key order.

use maud::html;
use stator_core::object::{BucketName, Key};
use stator_db::KeyScan;

use super::keys::{Keys, ON_A_PAGE, Wanted};
use super::{address, inside};
use crate::clock;
use crate::http::console::content::Content;
use crate::http::console::form::{self, Form};
use crate::http::front::Front;
use crate::http::kv::listing::cursor;
use crate::http::problem::Problem;
use crate::http::query::DbOptions;

pub(super) async fn content(
    front: &Front,
    bucket: &BucketName,
    form: &Form,
) -> Result<Content, Problem> {
    let prefix = form::bytes(form, "prefix", "prefix_form")?.unwrap_or_default();
    let after = form.get("after").map(cursor::read_key).transpose()?;
    let (mut scan, db) =
        (KeyScan::new(bucket.clone(), prefix.clone(), after), front.db(DbOptions::default()));
    let mut keys = Keys::of(Wanted::default());
    while keys.next.is_none() && !scan.is_done() {
        for entry in scan.next_page(&db, 2 * ON_A_PAGE as u32).await.map_err(Problem::of_read)? {
            keys.add(&entry, clock::now());
        }
    }
    let last = keys.next.and(keys.found.last()).and_then(|found| Key::new(found.key.clone()).ok());
    let next = last.map(|last| {
        address(
            bucket.as_bytes(),
            &prefix,
            &[("order", Some("key")), ("after", Some(&cursor::write_key(&last)))],
        )
    });
    Ok(Content::new(format!("Bucket {bucket}")).fixed(html! {
        p class="way" { a href=(address(bucket.as_bytes(), &prefix, &[])) { "by prefixes" } " › in key order" }
        @if keys.found.is_empty() { p { "No key matches." } } @else { (inside::table(bucket, &prefix, &keys.found)) }
        @if let Some(next) = next { p class="actions" { a class="button" href=(next) { "More keys" } } }
    }))
}
