//! Forms to delete keys by prefix, drop a bucket, and make a Redis database strong. They require the same
//! permissions as the API.

use std::time::Duration;

use axum::extract::Request;
use maud::{Markup, html};
use stator_core::access::Permission;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::BucketName;
use tokio::time::Instant;

use super::{BucketsParams, prefix_url};
use crate::access::Resource;
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::bucket::with_majority;
use crate::http::console::form::{self, Form};
use crate::http::console::page::Page;
use crate::http::console::{check_token, format, layout, needs_token, read_form};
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
    let form = |action: &str, summary: &str, confirm: Option<&str>| {
        html! {
            details {
                summary { (summary) }
                form class="line" action="/console/buckets" method="post" {
                    @for (field, value) in [("action", action), ("bucket", &name), ("bucket_form", bucket_form.name()), ("prefix", &prefix_text), ("prefix_form", prefix_form.name())] {
                        input type="hidden" name=(field) value=(value);
                    }
                    @if let Some(label) = confirm {
                        span class="field" { label for="confirm" { (label) } input id="confirm" name="confirm" required autocapitalize="none" autocomplete="off"; }
                    }
                    @if action != "delete" && needs_token(api) {
                        span class="field" { label { "Token " input type="password" name="token" required; } }
                    }
                    button { (summary) }
                }
            }
        }
    };
    Ok(html! {
        (result_notice(params))
        @if may_delete { (form("delete", "Delete all keys with this prefix", Some("Type the prefix to confirm"))) }
        @if may_convert { (form("make-strong", "Make this empty Redis database strong", None)) }
        @if may_drop { (form("drop", "Drop this bucket permanently", Some("Type its name to confirm"))) }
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
    Ok(match execute(api, &params).await {
        Ok(url) => layout::see_other(&url),
        Err(problem) => layout::error_page(api, &Page::Buckets(params), &problem),
    })
}

/// Executes the form's action and returns the URL of the result page.
async fn execute(api: &SharedApi, params: &BucketsParams) -> Result<String, Problem> {
    let form = &params.form;
    let invalid = || {
        Problem::new(
            kind::BODY_MALFORMED,
            "the form has no bucket or no valid action: delete, drop or make-strong",
        )
    };
    let confirm = |field| {
        let detail = format!("the confirmation does not match the {field}, so nothing was changed");
        if form.get("confirm") == form.get(field) {
            Ok(())
        } else {
            Err(Problem::new(kind::UNCONFIRMED, detail))
        }
    };
    let bucket = params.bucket()?.ok_or_else(invalid)?;
    match (form.get("action"), bucket.redis_database()) {
        (Some("delete"), _) => {
            confirm("prefix")?;
            let prefix = form::decode_field(form, "prefix", "prefix_form")?.unwrap_or_default();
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
            let (outcome, deleted) = (
                if deletion.is_done() && deletion.progress.spared.is_none() {
                    "deleted"
                } else {
                    "paused"
                },
                deletion.progress.deleted.to_string(),
            );
            Ok(prefix_url(
                bucket.as_bytes(),
                &prefix,
                &[("done", Some(outcome)), ("deleted", Some(&deleted))],
            ))
        }
        (Some("drop"), _) => {
            check_token(api, form).and_then(|()| confirm("bucket"))?;
            with_majority(api, AdminRequest::DropBucket(bucket), ADMIN_TIMEOUT).await?;
            Ok("/console/buckets?done=dropped".to_owned())
        }
        (Some("make-strong"), Some(database)) => {
            check_token(api, form)?;
            api.administer(AdminRequest::MakeStrong(database), ADMIN_TIMEOUT).await?;
            Ok("/console/buckets?done=strong".to_owned())
        }
        _ => Err(invalid()),
    }
}
