//! The buckets page: lists buckets with their statistics, and browses or searches a bucket's keys by prefix.

mod browse;
mod extent;
mod keys;
mod manage;
mod ordered;

use bytes::Bytes;
use maud::{Markup, html};
use stator_client::human::name_list;
use stator_client::{StoredBucketDocument, StoredBucketsDocument, StoredDocument};
use stator_core::access::Permission;
use stator_core::object::BucketName;

use super::content::Content;
use super::form::{self, Form};
use super::{budget, format};
use crate::access::{Requirement, Resource};
use crate::http::api_state::ApiState;
use crate::http::path;
use crate::http::problem::Problem;
use crate::http::stored;

pub(super) use self::manage::handle_post;

/// The maximum number of buckets on the page.
const MAX_BUCKETS: usize = 500;
/// The maximum number of characters shown for a name.
const MAX_NAME_CHARS: usize = 160;

/// The page's parameters: the selected bucket, if any, and its view options.
pub(super) struct BucketsParams {
    form: Form,
}

impl BucketsParams {
    pub(super) fn parse(form: &Form) -> Self {
        Self { form: form.clone() }
    }

    fn bucket(&self) -> Result<Option<BucketName>, Problem> {
        let bytes = form::decode_field(&self.form, "bucket", "bucket_form")?;
        Ok(bytes.map(BucketName::new).transpose()?)
    }

    /// Whether the page updates live. Only the bucket list does; keys are read on demand.
    pub(super) fn is_live(&self) -> bool {
        self.form.get("bucket").is_none()
    }
}

/// If a bucket is selected, requires permission to list at least some of its keys.
pub(super) fn authorize(api: &ApiState, params: &BucketsParams) -> Result<(), Problem> {
    let result = match params.bucket() {
        Ok(Some(bucket)) => api.backend.authorize(&[Permission::List], Resource::AnyKey(&bucket)),
        _ => api.backend.require(Requirement::User),
    };
    result.map_err(|denied| Problem::from(&denied))
}

pub(super) async fn content(api: &ApiState, params: &BucketsParams) -> Result<Content, Problem> {
    if let Some(bucket) = params.bucket()? {
        let content = match params.form.get("order") {
            Some("key") => ordered::content(api, &bucket, &params.form).await?,
            _ => browse::content(api, &bucket, &params.form).await?,
        };
        return Ok(content.fixed(manage::forms(api, &bucket, &params.form)?));
    }
    let usage = stored::report(api).await?;
    Ok(Content::new("Buckets")
        .fixed(manage::result_notice(&params.form))
        .fixed(open_form())
        .live("buckets", table(&usage)))
}

/// Renders the form for opening a bucket by name.
fn open_form() -> Markup {
    html! {
        form class="line" action="/console/buckets" method="get" {
            span class="field" {
                label for="bucket" { "Bucket" }
                input id="bucket" name="bucket" required autocapitalize="none";
                button { "Open" }
            }
        }
    }
}

fn table(usage: &StoredBucketsDocument) -> Markup {
    let counted = usage.buckets.iter().take(MAX_BUCKETS).map(row);
    let not_counted = usage.not_counted.iter().take(MAX_BUCKETS).map(|name| {
        html! { tr { (link(name)) td colspan="4" class="quiet" { "not counted yet, or too many buckets to count" } } }
    });
    let (rows, row_count) = budget::rows(counted.chain(not_counted));
    let omitted = usage.buckets.len() + usage.not_counted.len() - row_count;
    html! {
        @if row_count == 0 {
            p { "Nothing is stored yet, or you have no permission to list it. " a href="/console/key" { "Put a first object" } "." }
        } @else {
            div class="scroll" {
                table {
                    thead { tr { th scope="col" { "bucket" } (stats_headers()) } }
                    tbody { (rows) }
                }
            }
        }
        @if omitted > 0 {
            p class="notice" { (format::count(omitted as u64)) " more buckets: " code { "stator bucket list" } " shows them all." }
        }
        @if usage.buckets.iter().any(|bucket| !bucket.exact) {
            p class="quiet" {
                "~ marks an estimate based on the partitions that were counted."
                @if !usage.not_asked.is_empty() { " No answer from " (name_list(&usage.not_asked)) "." }
            }
        }
        p class="quiet" {
            "Objects are counted once, not per replica. Deleted objects use space until their tombstones are collected."
        }
    }
}

fn row(bucket: &StoredBucketDocument) -> Markup {
    html! { tr { (link(&bucket.bucket)) (stats_cells(&bucket.stored, bucket.exact)) } }
}

fn link(bucket: &str) -> Markup {
    html! { th scope="row" class="text" { a href=(bucket_url(bucket)) { (format::ellipsize(bucket, MAX_NAME_CHARS)) } } }
}

/// The column headers for [`stats_cells`].
fn stats_headers() -> Markup {
    html! {
        @for header in ["objects", "size", "in conflict", "deleted"] { th scope="col" class="number" { (header) } }
    }
}

/// Renders storage statistics as four cells. Estimates are prefixed with `~`.
fn stats_cells(stats: &StoredDocument, is_exact: bool) -> Markup {
    let approx = if is_exact { "" } else { "~" };
    html! {
        td class="number" { (approx) (format::count(stats.objects)) }
        td class="number" { (approx) (format::bytes(stats.bytes)) }
        td class={ "number" @if stats.conflicts > 0 { " warn" } @else { " quiet" } } { (approx) (format::count(stats.conflicts)) }
        td class="number quiet" { (approx) (format::count(stats.deletions)) }
    }
}

/// The URL of a bucket's page, given its percent-encoded name.
fn bucket_url(name: &str) -> String {
    let name =
        path::decode(name.as_bytes()).unwrap_or_else(|_| Bytes::copy_from_slice(name.as_bytes()));
    prefix_url(&name, b"", &[])
}

/// The URL of the page that lists a bucket's keys under `prefix`.
fn prefix_url(bucket: &[u8], prefix: &[u8], extra_params: &[(&str, Option<&str>)]) -> String {
    let ((bucket_form, bucket), (prefix_form, prefix)) =
        (form::encode_name(bucket), form::encode_name(prefix));
    let params = [
        ("bucket", Some(&*bucket)),
        ("bucket_form", bucket_form.query_value()),
        ("prefix", Some(&*prefix).filter(|prefix| !prefix.is_empty())),
        ("prefix_form", prefix_form.query_value()),
    ];
    format!("/console/buckets?{}", form::query(&[&params, extra_params].concat()))
}
