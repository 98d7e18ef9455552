//! Forms to delete keys by prefix, drop a bucket, and make a Redis database strong. Each shows its extent and asks
//! first. They require the same permissions as the API.

use std::time::Duration;

use axum::extract::Request;
use bytes::Bytes;
use maud::{Markup, html};
use stator_core::access::Permission;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::BucketName;
use tokio::time::Instant;

use super::extent::{self, PrefixExtent};
use super::{BucketsParams, prefix_url};
use crate::access::Resource;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::bucket::with_majority;
use crate::http::console::confirm::{self, NextStep, Question};
use crate::http::console::form::{self, Form};
use crate::http::console::page::Page;
use crate::http::console::{check_token, format, read_form};
use crate::http::kv::prefix_delete::PrefixDelete;
use crate::http::ndjson::Source;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{ADMIN_TIMEOUT, DbOptions};

/// The time limit for one submission of the delete form.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// Renders the bucket management forms that the client is allowed to use.
pub(super) fn forms(api: &ApiState, bucket: &BucketName, params: &Form) -> Result<Markup, Problem> {
    let prefix = form::decode_field(params, "prefix", "prefix_form")?.unwrap_or_default();
    let ((bucket_form, name), (prefix_form, prefix_text)) =
        (form::encode_name(bucket.as_bytes()), form::encode_name(&prefix));
    let may_delete =
        !prefix.is_empty() && api.backend.allows(&[Permission::Delete], Resource::AnyKey(bucket));
    let may_drop = prefix.is_empty()
        && api.backend.allows(&[Permission::Admin, Permission::Delete], Resource::AllKeys(bucket));
    let is_weak = |database| !api.backend.view().is_strong_database(database);
    let may_convert = prefix.is_empty()
        && bucket.redis_database().is_some_and(is_weak)
        && api.backend.allows(&[Permission::Cluster], Resource::Cluster);
    Ok(html! {
        (result_notice(params))
        @if may_delete || may_convert || may_drop {
            form class="line manage" action="/console/buckets" method="post" {
                @for (field, value) in [("bucket", &*name), ("bucket_form", bucket_form.name()), ("prefix", &prefix_text), ("prefix_form", prefix_form.name())] {
                    input type="hidden" name=(field) value=(value);
                }
                @if may_delete {
                    button class="danger" name="action" value="delete" { "Delete all keys that begin with " (format::name(&prefix)) "…" }
                    @if params.get("text").is_some() { span class="quiet" { "also those that this search doesn’t list" } }
                }
                @if may_convert { button name="action" value="make-strong" { "Make this empty Redis database strong…" } }
                @if may_drop { button class="danger" name="action" value="drop" { "Drop this bucket…" } }
            }
        }
    })
}

/// Renders the outcome of the last submitted form.
pub(super) fn result_notice(params: &Form) -> Markup {
    let deleted =
        format::count(params.get("deleted").and_then(|count| count.parse().ok()).unwrap_or(0));
    html! {
        @match params.get("done") {
            Some("dropped") => p class="notice" { "The bucket was dropped. The nodes free its space in the background." },
            Some("strong") => p class="notice" { "The database is strong now." },
            Some("deleted") => p class="notice" { "Keys deleted: " (deleted) "." },
            Some("paused") => p class="notice warn" { "Keys deleted: " (deleted) ". More remain: delete again, or run " code { "stator delete --prefix" } "." },
            _ => {},
        }
    }
}

/// `POST /console/buckets`.
pub(in super::super) async fn handle_post(api: &SharedApi, request: Request) -> HandlerResult {
    let (form, _reservation) = read_form(api, request).await?;
    let params = BucketsParams::parse(&form);
    let result = execute(api, &params).await;
    Ok(confirm::respond(api, &Page::Buckets(params), result))
}

async fn execute(api: &SharedApi, params: &BucketsParams) -> Result<NextStep, Problem> {
    let form = &params.form;
    let invalid = || {
        Problem::new(
            kind::BODY_MALFORMED,
            "the form has no bucket or no valid action: delete, drop or make-strong",
        )
    };
    let bucket = params.bucket()?.ok_or_else(invalid)?;
    match (form.get("action"), bucket.redis_database()) {
        (Some("delete"), _) => {
            let prefix = form::decode_field(form, "prefix", "prefix_form")?.ok_or_else(invalid)?;
            delete_prefix(api, form, bucket, prefix).await
        }
        (Some("drop"), _) => drop_bucket(api, form, bucket).await,
        (Some("make-strong"), Some(database)) => make_strong(api, form, &bucket, database).await,
        _ => Err(invalid()),
    }
}

async fn delete_prefix(
    api: &SharedApi,
    form: &Form,
    bucket: BucketName,
    prefix: Bytes,
) -> Result<NextStep, Problem> {
    let allowed =
        api.backend.authorize_prefix(&[Permission::List, Permission::Delete], &bucket, &prefix);
    allowed.map_err(|denied| Problem::from(&denied))?;
    let was_asked = confirm::has_typed(form, form.get("prefix").unwrap_or_default())?;
    let extent = PrefixExtent::count(api, &bucket, &prefix).await?;
    // The form has no count if there were too many keys to count.
    let has_grown = form.number("count")?.is_some_and(|shown| extent.keys > u64::from(shown));
    if !was_asked || has_grown {
        let question = Question {
            title: "Delete all keys with this prefix?".to_owned(),
            extent: html! {
                @if has_grown {
                    p class="notice warn" role="alert" {
                        "More keys have this prefix now, so nothing was deleted. If clients keep adding them, use "
                        code { "stator delete --prefix" } "."
                    }
                }
                (extent.render(&bucket, &prefix))
            },
            form: form.with("count", extent.is_exact.then(|| extent.keys.to_string())),
            prompt: Some("Type the prefix to confirm"),
            is_administrative: false,
            button: format!("Delete {}", extent.summary()),
            cancel_url: prefix_url(bucket.as_bytes(), &prefix, &[]),
        };
        return Ok(question.into());
    }
    let mut deletion = PrefixDelete::new(
        SharedApi::clone(api),
        bucket.clone(),
        prefix.clone(),
        DbOptions::default(),
    )?;
    let deadline = Instant::now() + DELETE_TIMEOUT;
    while !deletion.is_done() && Instant::now() < deadline {
        deletion.step().await?;
    }
    let is_complete = deletion.is_done() && deletion.progress.spared.is_none();
    let outcome = if is_complete { "deleted" } else { "paused" };
    let deleted = deletion.progress.deleted.to_string();
    let result = [("done", Some(outcome)), ("deleted", Some(&*deleted))];
    Ok(NextStep::Done(prefix_url(bucket.as_bytes(), &prefix, &result)))
}

async fn drop_bucket(api: &ApiState, form: &Form, bucket: BucketName) -> Result<NextStep, Problem> {
    let request = AdminRequest::DropBucket(bucket.clone());
    api.backend.authorize_admin(&request).map_err(|denied| Problem::from(&denied))?;
    if !confirm::has_typed(form, form.get("bucket").unwrap_or_default())? {
        let question = Question {
            title: "Drop this bucket?".to_owned(),
            extent: extent::of_bucket(api, &bucket).await,
            form: form.clone(),
            prompt: Some("Type its name to confirm"),
            is_administrative: true,
            button: "Drop the bucket".to_owned(),
            cancel_url: prefix_url(bucket.as_bytes(), b"", &[]),
        };
        return Ok(question.into());
    }
    check_token(api, form)?;
    with_majority(api, request, ADMIN_TIMEOUT).await?;
    Ok(NextStep::Done("/console/buckets?done=dropped".to_owned()))
}

async fn make_strong(
    api: &ApiState,
    form: &Form,
    bucket: &BucketName,
    database: u8,
) -> Result<NextStep, Problem> {
    if !confirm::is_confirmed(form) {
        let question = Question {
            title: "Make this database strong?".to_owned(),
            extent: html! {
                p {
                    "Every command in the Redis database " (database) " then needs a majority of its key’s owners. \
                     Permissions on " (format::name(bucket.as_bytes())) " don’t carry over. If it has keys, nothing is changed."
                }
            },
            form: form.clone(),
            prompt: None,
            is_administrative: true,
            button: "Make it strong".to_owned(),
            cancel_url: prefix_url(bucket.as_bytes(), b"", &[]),
        };
        return Ok(question.into());
    }
    check_token(api, form)?;
    api.administer(AdminRequest::MakeStrong(database), ADMIN_TIMEOUT).await?;
    Ok(NextStep::Done("/console/buckets?done=strong".to_owned()))
}
