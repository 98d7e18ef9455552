//! The forms that delete the keys with a prefix, drop a bucket, and make a Redis database strong. They need the same rights
//! as through the API.

use std::time::Duration;

use axum::extract::Request;
use maud::{Markup, html};
use stator_core::access::Permission;
use stator_core::membership::admin::AdminRequest;
use stator_core::object::BucketName;
use tokio::time::Instant;

use super::{Asked, address};
use crate::access::On;
use crate::http::bucket::with_majority;
use crate::http::console::form::{self, Form};
use crate::http::console::page::Page;
use crate::http::console::{check_token, layout, needs_token, sent, show};
use crate::http::front::{Front, Shared};
use crate::http::kv::prefix_delete::PrefixDelete;
use crate::http::ndjson::Source;
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::{ADMIN_TIMEOUT, DbOptions};

/// How long one form deletes keys.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);

/// The forms that the client may use for a bucket.
pub(super) fn forms(front: &Front, bucket: &BucketName, asked: &Form) -> Result<Markup, Problem> {
    let prefix = form::bytes(asked, "prefix", "prefix_form")?.unwrap_or_default();
    let ((bucket_form, name), (prefix_form, shown)) =
        (form::written(bucket.as_bytes()), form::written(&prefix));
    let may_delete =
        !prefix.is_empty() && front.client.allows(&[Permission::Delete], On::Some(bucket));
    let may_drop = prefix.is_empty()
        && front.client.allows(&[Permission::Admin, Permission::Delete], On::All(bucket));
    let is_weak = |database| !front.backend.view().is_strong_database(database);
    let may_convert = prefix.is_empty()
        && bucket.redis_database().is_some_and(is_weak)
        && front.client.allows(&[Permission::Cluster], On::Cluster);
    let form = |action: &str, summary: &str, confirm: Option<&str>| {
        html! {
            details {
                summary { (summary) }
                form class="line" action="/console/buckets" method="post" {
                    @for (field, value) in [("action", action), ("bucket", &name), ("bucket_form", bucket_form.name()), ("prefix", &shown), ("prefix_form", prefix_form.name())] {
                        input type="hidden" name=(field) value=(value);
                    }
                    @if let Some(label) = confirm {
                        span class="field" { label for="confirm" { (label) } input id="confirm" name="confirm" required autocapitalize="none" autocomplete="off"; }
                    }
                    @if action != "delete" && needs_token(front) {
                        span class="field" { label { "Token " input type="password" name="token" required; } }
                    }
                    button { (summary) }
                }
            }
        }
    };
    Ok(html! {
        (result(asked))
        @if may_delete { (form("delete", "Delete all keys with this prefix", Some("Type the prefix to confirm"))) }
        @if may_convert { (form("make-strong", "Make this empty Redis database strong", None)) }
        @if may_drop { (form("drop", "Drop this bucket for good", Some("Type its name to confirm"))) }
    })
}

/// What the last form has done.
pub(super) fn result(asked: &Form) -> Markup {
    let deleted =
        show::count(asked.get("deleted").and_then(|count| count.parse().ok()).unwrap_or(0));
    html! {
        @match asked.get("done") {
            Some("dropped") => p class="notice" { "The bucket was dropped. The nodes free its space in the background." },
            Some("strong") => p class="notice" { "The database is strong now." },
            Some("deleted") => p class="notice" { "Keys deleted: " (deleted) "." },
            Some("paused") => p class="notice warn" { "Keys deleted: " (deleted) ". More are left: delete again, or run " code { "stator delete --prefix" } "." },
            _ => {},
        }
    }
}

/// `POST /console/buckets`.
pub(in super::super) async fn posted(front: &Shared, request: Request) -> Answer {
    let (form, _held) = sent(front, request).await?;
    let asked = Asked::read(&form);
    Ok(match execute(front, &asked).await {
        Ok(address) => layout::see_other(&address),
        Err(problem) => layout::trouble(front, &Page::Buckets(asked), &problem),
    })
}

/// Returns the address of the page with the result.
async fn execute(front: &Shared, asked: &Asked) -> Result<String, Problem> {
    let form = &asked.form;
    let invalid = || {
        Problem::new(
            kind::BODY_MALFORMED,
            "the form has no bucket or no valid action: delete, drop or make-strong",
        )
    };
    let confirm = |field| {
        let detail = format!("what was typed is not the {field}, so nothing was changed");
        if form.get("confirm") == form.get(field) {
            Ok(())
        } else {
            Err(Problem::new(kind::UNCONFIRMED, detail))
        }
    };
    let bucket = asked.bucket()?.ok_or_else(invalid)?;
    match (form.get("action"), bucket.redis_database()) {
        (Some("delete"), _) => {
            confirm("prefix")?;
            let prefix = form::bytes(form, "prefix", "prefix_form")?.unwrap_or_default();
            let mut deletion = PrefixDelete::new(
                Shared::clone(front),
                bucket.clone(),
                prefix.clone(),
                DbOptions::default(),
            )?;
            let deadline = Instant::now() + DELETE_TIMEOUT;
            while !deletion.is_done() && Instant::now() < deadline {
                deletion.step().await?;
            }
            let (done, deleted) = (
                if deletion.is_done() { "deleted" } else { "paused" },
                deletion.progress.deleted.to_string(),
            );
            Ok(address(
                bucket.as_bytes(),
                &prefix,
                &[("done", Some(done)), ("deleted", Some(&deleted))],
            ))
        }
        (Some("drop"), _) => {
            check_token(front, form).and_then(|()| confirm("bucket"))?;
            with_majority(front, AdminRequest::DropBucket(bucket), ADMIN_TIMEOUT).await?;
            Ok("/console/buckets?done=dropped".to_owned())
        }
        (Some("make-strong"), Some(database)) => {
            check_token(front, form)?;
            front.administer(AdminRequest::MakeStrong(database), ADMIN_TIMEOUT).await?;
            Ok("/console/buckets?done=strong".to_owned())
        }
        _ => Err(invalid()),
    }
}
