//! Lists a bucket's keys under a prefix, in key order.

use maud::html;
use stator_core::object::{BucketName, Key};
use stator_db::KeyScan;

use super::keys::{KeyFilter, KeyPage, MAX_PAGE_KEYS};
use super::{browse, prefix_url};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::console::content::Content;
use crate::http::console::form::{self, Form};
use crate::http::kv::listing::cursor;
use crate::http::problem::Problem;
use crate::http::query::DbOptions;

pub(super) async fn content(
    api: &ApiState,
    bucket: &BucketName,
    form: &Form,
) -> Result<Content, Problem> {
    let prefix = form::decode_field(form, "prefix", "prefix_form")?.unwrap_or_default();
    let after = form.get("after").map(cursor::decode_key).transpose()?;
    let (mut scan, db) =
        (KeyScan::new(bucket.clone(), prefix.clone(), after), api.db(DbOptions::default()));
    api.backend.restrict_scan(&mut scan, bucket);
    let mut keys = KeyPage::new(KeyFilter::default());
    while keys.next.is_none() && !scan.is_done() {
        for entry in
            scan.next_page(&db, 2 * MAX_PAGE_KEYS as u32).await.map_err(Problem::from_read)?
        {
            keys.add(&entry, clock::now());
        }
    }
    let last = keys.next.and(keys.rows.last()).and_then(|row| Key::new(row.key.clone()).ok());
    let next = last.map(|last| {
        prefix_url(
            bucket.as_bytes(),
            &prefix,
            &[("order", Some("key")), ("after", Some(&cursor::encode_key(&last)))],
        )
    });
    Ok(Content::new(format!("Bucket {bucket}")).fixed(html! {
        p class="way" { a href=(prefix_url(bucket.as_bytes(), &prefix, &[])) { "by prefixes" } " › in key order" }
        @if keys.rows.is_empty() { p { "No key matches." } } @else { (browse::table(bucket, &prefix, &keys.rows)) }
        @if let Some(next) = next { p class="actions" { a class="button" href=(next) { "More keys" } } }
    }))
}
