//! What is stored: the buckets with their figures, and inside a bucket its keys, to be browsed by their prefixes and
//! searched.

mod inside;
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
use super::{budget, show};
use crate::access::{Needs, On};
use crate::http::front::Front;
use crate::http::path;
use crate::http::problem::Problem;
use crate::http::stored;

pub(super) use self::manage::posted;

/// How many buckets are listed.
const LISTED: usize = 500;
/// How many characters of a long name are shown.
const MAX_NAME_CHARS: usize = 160;

/// The bucket, if one is open, and what is shown of it.
pub(super) struct Asked {
    form: Form,
}

impl Asked {
    pub(super) fn read(form: &Form) -> Self {
        Self { form: form.clone() }
    }

    fn bucket(&self) -> Result<Option<BucketName>, Problem> {
        let bytes = form::bytes(&self.form, "bucket", "bucket_form")?;
        Ok(bytes.map(BucketName::new).transpose()?)
    }

    /// Only the list of buckets is kept up to date: the keys of a bucket are read when somebody asks for them.
    pub(super) fn is_live(&self) -> bool {
        self.form.get("bucket").is_none()
    }
}

/// Refuses clients that may list no key of the bucket, if one is open.
pub(super) fn check(front: &Front, asked: &Asked) -> Result<(), Problem> {
    let checked = match asked.bucket() {
        Ok(Some(bucket)) => front.client.may_all(&[Permission::List], On::Some(&bucket)),
        _ => front.client.may(Needs::User),
    };
    checked.map_err(|denied| Problem::from(&denied))
}

pub(super) async fn content(front: &Front, asked: &Asked) -> Result<Content, Problem> {
    if let Some(bucket) = asked.bucket()? {
        let content = match asked.form.get("order") {
            Some("key") => ordered::content(front, &bucket, &asked.form).await?,
            _ => inside::content(front, &bucket, &asked.form).await?,
        };
        return Ok(content.fixed(manage::forms(front, &bucket, &asked.form)?));
    }
    let all = stored::told(front).await?;
    Ok(Content::new("Buckets")
        .fixed(manage::result(&asked.form))
        .fixed(open())
        .live("buckets", table(&all)))
}

/// A form that opens a bucket by its name.
fn open() -> Markup {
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

fn table(all: &StoredBucketsDocument) -> Markup {
    let counted = all.buckets.iter().take(LISTED).map(row);
    let not_counted = all.not_counted.iter().take(LISTED).map(|name| {
        html! { tr { (link(name)) td colspan="4" class="quiet" { "not counted yet, or one of too many buckets" } } }
    });
    let (rows, listed) = budget::rows(counted.chain(not_counted));
    let left_out = all.buckets.len() + all.not_counted.len() - listed;
    html! {
        @if listed == 0 {
            p { "Nothing is stored yet, or nothing that you may list. " a href="/console/key" { "Put a first object" } "." }
        } @else {
            div class="scroll" {
                table {
                    thead { tr { th scope="col" { "bucket" } (heads()) } }
                    tbody { (rows) }
                }
            }
        }
        @if left_out > 0 {
            p class="notice" { (show::count(left_out as u64)) " more buckets: " code { "stator bucket list" } " shows them all." }
        }
        @if all.buckets.iter().any(|bucket| !bucket.exact) {
            p class="quiet" {
                "~ is an estimate from the partitions that were counted."
                @if !all.not_asked.is_empty() { " No answer from " (name_list(&all.not_asked)) "." }
            }
        }
        p class="quiet" {
            "Each object counts once, and not once for each replica. Deleted objects take room until their tombstones are collected."
        }
    }
}

fn row(bucket: &StoredBucketDocument) -> Markup {
    html! { tr { (link(&bucket.bucket)) (figures(&bucket.stored, bucket.exact)) } }
}

fn link(bucket: &str) -> Markup {
    html! { th scope="row" class="text" { a href=(address_of(bucket)) { (show::shortened(bucket, MAX_NAME_CHARS)) } } }
}

/// The heads of the columns of [`figures`].
fn heads() -> Markup {
    html! {
        @for head in ["objects", "size", "in conflict", "deleted"] { th scope="col" class="number" { (head) } }
    }
}

/// What is stored, in four columns. An estimate begins with `~`.
fn figures(stored: &StoredDocument, is_exact: bool) -> Markup {
    let about = if is_exact { "" } else { "~" };
    html! {
        td class="number" { (about) (show::count(stored.objects)) }
        td class="number" { (about) (show::bytes(stored.bytes)) }
        td class={ "number" @if stored.conflicts > 0 { " warn" } @else { " quiet" } } { (about) (show::count(stored.conflicts)) }
        td class="number quiet" { (about) (show::count(stored.deletions)) }
    }
}

/// The page of a bucket whose name is percent-encoded.
fn address_of(name: &str) -> String {
    let name =
        path::decode(name.as_bytes()).unwrap_or_else(|_| Bytes::copy_from_slice(name.as_bytes()));
    address(&name, b"", &[])
}

/// The page of a bucket's keys that begin with a prefix.
fn address(bucket: &[u8], prefix: &[u8], more: &[(&str, Option<&str>)]) -> String {
    let ((bucket_form, bucket), (prefix_form, prefix)) =
        (form::written(bucket), form::written(prefix));
    let params = [
        ("bucket", Some(&*bucket)),
        ("bucket_form", bucket_form.unless_text()),
        ("prefix", Some(&*prefix).filter(|prefix| !prefix.is_empty())),
        ("prefix_form", prefix_form.unless_text()),
    ];
    format!("/console/buckets?{}", form::query(&[&params, more].concat()))
}
