//! One object: its value and forms to put, merge and delete, and below them the copies of its nodes side by side.
//!
//! Looking at an object must not hide that its replicas differ. So each node is asked for its own copy
//! ([`crate::http::replica`]), which repairs nothing. A quorum read, which may repair replicas, happens when somebody
//! opens the forms, or when the copies agree but don't show the value; never because a page keeps itself up to date.

mod edit;
mod read;
mod send;
mod side;
mod value;

use maud::{Markup, html};
use stator_core::access::Permission;
use stator_core::object::ObjectKey;

use super::content::Content;
use super::form::{self, Form, KeyForm};
use super::layout;
use crate::access::Needs;
use crate::http::front::Front;
use crate::http::problem::Problem;

pub(super) use send::posted;

/// The requested object, if any, whether to edit it, and the result of the last change.
pub(super) struct Asked {
    form: Form,
    may_read: bool,
}

impl Asked {
    pub(super) fn read(form: &Form) -> Self {
        Self { form: form.clone(), may_read: true }
    }

    pub(super) fn without_reads(self) -> Self {
        Self { may_read: false, ..self }
    }

    fn key(&self, front: &Front) -> Result<Option<ObjectKey>, Problem> {
        form::object(&self.form, front.config.max_key_bytes)
    }

    /// Names only the object, so that updates of the page cause no quorum reads.
    pub(super) fn query(&self) -> String {
        let params =
            ["bucket", "bucket_form", "key", "form"].map(|name| (name, self.form.get(name)));
        form::query(&params)
    }
}

/// Refuses clients that may not read the object, if one is requested.
pub(super) fn check(front: &Front, asked: &Asked) -> Result<(), Problem> {
    match asked.key(front) {
        Ok(Some(key)) => front.may(&[Permission::Read], &key),
        _ => front.client.may(Needs::User).map_err(|denied| Problem::from(&denied)),
    }
}

pub(super) async fn content(front: &Front, asked: &Asked) -> Result<Content, Problem> {
    let key = asked.key(front)?;
    let content = Content::new("Key").fixed(search(asked));
    let Some(key) = key else { return Ok(content.fixed(nothing_asked(front))) };
    let copies = side::Copies::of(front, &key).await?;
    let content = content.fixed(done(asked));
    let wants_read = asked.form.get("edit").is_some();
    let content = if asked.may_read && wants_read {
        content.fixed(edit::forms(front, &key).await?)
    } else if asked.may_read && copies.agreed().is_some_and(value::needs_read) {
        content.fixed(
            edit::forms(front, &key).await.unwrap_or_else(|problem| layout::refusal(&problem)),
        )
    } else {
        let address = form::key_address(key.bucket().as_bytes(), key.key().as_bytes());
        content.live("stored", value::panel(&copies, &address))
    };
    Ok(content.live("replicas", copies.side_by_side()))
}

fn search(asked: &Asked) -> Markup {
    let form = KeyForm::of(&asked.form).unwrap_or_default();
    html! {
        form class="line" action="/console/key" method="get" {
            span class="field" {
                label for="bucket" { "Bucket" }
                input id="bucket" name="bucket" value=(asked.form.get("bucket").unwrap_or("default")) autocapitalize="none";
                @if let Some(form) = asked.form.get("bucket_form") { input type="hidden" name="bucket_form" value=(form); }
            }
            span class="field" {
                label for="key" { "Key" }
                input id="key" name="key" required value=[asked.form.get("key")] autocapitalize="none" autofocus[asked.form.get("key").is_none()];
            }
            span class="field" {
                label for="form" { "as" }
                select id="form" name="form" {
                    option value="text" selected[form == KeyForm::Text] { "text" }
                    option value="hex" selected[form == KeyForm::Hex] { "hex" }
                }
                button { "Show" }
            }
        }
    }
}

/// Shown if no object is requested: the busiest keys of this node.
fn nothing_asked(front: &Front) -> Markup {
    let top = front.backend.top(8);
    html! {
        p { "Enter a key to see its value, where it is stored and what each node has. The object need not exist. "
            a href="/console/buckets" { "Buckets" } " shows what is stored." }
        @if !top.reads.is_empty() || !top.writes.is_empty() {
            h2 { "Busy keys on this node" }
            ul class="plain" {
                @for busy in top.writes.iter().chain(&top.reads).take(12) {
                    @let ((_, bucket), (_, text)) = (form::written(&busy.bucket), form::written(&busy.key));
                    li {
                        @if busy.is_truncated { (bucket) " / " (text) "…" }
                        @else {
                            a href=(form::key_address(&busy.bucket, &busy.key)) { (bucket) " / " (text) }
                        }
                    }
                }
            }
        }
    }
}

/// The result of the last change, from the address. Only numbers are used, whatever else is written
/// there.
fn done(asked: &Asked) -> Markup {
    let number = |name: &str| asked.form.get(name).and_then(|text| text.parse::<u8>().ok());
    let [Some(acked), Some(primaries), Some(fallbacks), Some(durable)] =
        ["acked", "primaries", "fallbacks", "durable"].map(number)
    else {
        return html! {};
    };
    html! {
        div class="notice good" role="status" {
            strong { "Acknowledged" }
            p {
                "by " (acked) @if acked == 1 { " node" } @else { " nodes" } ": "
                (primaries) " primaries and " (fallbacks) " fallbacks; " (durable) " have it on disk."
            }
        }
    }
}
