//! The page for one object: its value, forms to put, merge and delete it, and its replicas side by side.
//!
//! Viewing an object must not hide divergence between its replicas, so each node is queried for its local
//! copy ([`crate::http::replica`]), which triggers no repair. A quorum read, which may repair replicas,
//! happens only when the user opens the forms, or when the copies agree but don't contain the full value.
//! Live updates never cause one.

mod draft;
mod edit;
mod members;
mod read;
mod replicas;
mod submit;
mod value;

use maud::{Markup, html};
use stator_core::access::Permission;
use stator_core::object::ObjectKey;

use super::content::Content;
use super::form::{self, Form, KeyEncoding};
use super::layout;
use crate::access::Requirement;
use crate::http::api_state::ApiState;
use crate::http::problem::Problem;

pub(super) use submit::handle_post;

/// The requested object, if any, whether to edit it, and the result of the last change.
pub(super) struct KeyParams {
    form: Form,
    may_read: bool,
}

impl KeyParams {
    pub(super) fn parse(form: &Form) -> Self {
        Self { form: form.clone(), may_read: true }
    }

    pub(super) fn without_reads(self) -> Self {
        Self { may_read: false, ..self }
    }

    fn key(&self, api: &ApiState) -> Result<Option<ObjectKey>, Problem> {
        form::object_key(&self.form, api.config.max_key_bytes)
    }

    /// A query string with only the object's name, so that live updates cause no quorum reads.
    pub(super) fn query(&self) -> String {
        let params =
            ["bucket", "bucket_form", "key", "form"].map(|name| (name, self.form.get(name)));
        form::query(&params)
    }
}

/// Checks that the client may read the requested object, if any.
pub(super) fn authorize(api: &ApiState, params: &KeyParams) -> Result<(), Problem> {
    match params.key(api) {
        Ok(Some(key)) => api.authorize(&[Permission::Read], &key),
        _ => api.backend.require(Requirement::User).map_err(|denied| Problem::from(&denied)),
    }
}

pub(super) async fn content(api: &ApiState, params: &KeyParams) -> Result<Content, Problem> {
    let key = params.key(api)?;
    let content = Content::new("Key").fixed(search_form(params));
    let Some(key) = key else { return Ok(content.fixed(hot_keys(api))) };
    let copies = replicas::Copies::fetch(api, &key).await?;
    let content = content.fixed(result_notice(params));
    let wants_read = params.form.get("edit").is_some();
    let content = if params.may_read && wants_read {
        content.fixed(edit::forms(api, &key).await?)
    } else if params.may_read && copies.agreed_state().is_some_and(value::needs_read) {
        content.fixed(
            edit::forms(api, &key).await.unwrap_or_else(|problem| layout::error_notice(&problem)),
        )
    } else {
        let url = form::key_url(key.bucket().as_bytes(), key.key().as_bytes());
        content.live("stored", value::panel(&copies, &url))
    };
    Ok(content.live("replicas", copies.side_by_side()))
}

fn search_form(params: &KeyParams) -> Markup {
    let form = KeyEncoding::from_form(&params.form).unwrap_or_default();
    html! {
        form id="search" class="line" action="/console/key" method="get" {
            span class="field" {
                label for="bucket" { "Bucket" }
                input id="bucket" name="bucket" value=(params.form.get("bucket").unwrap_or("default")) autocapitalize="none";
                @if let Some(form) = params.form.get("bucket_form") { input type="hidden" name="bucket_form" value=(form); }
            }
            span class="field" {
                label for="key" { "Key" }
                input id="key" name="key" required value=[params.form.get("key")] autocapitalize="none" autofocus[params.form.get("key").is_none()];
            }
            span class="field" {
                label for="form" { "as" }
                select id="form" name="form" {
                    option value="text" selected[form == KeyEncoding::Text] { "text" }
                    option value="hex" selected[form == KeyEncoding::Hex] { "hex" }
                }
                button { "Show" }
            }
        }
        p id="not-shown" class="notice warn" hidden { "Press Show to open that key. The value below belongs to another one." }
    }
}

/// Renders this node's busiest keys, which are shown when no object is requested.
fn hot_keys(api: &ApiState) -> Markup {
    let top = api.backend.top_keys(8);
    html! {
        p { "Enter a key to see its value, where it is stored and what each node has. The object need not exist. "
            a href="/console/buckets" { "Buckets" } " shows what is stored." }
        @if !top.reads.is_empty() || !top.writes.is_empty() {
            h2 { "Busy keys on this node" }
            ul class="plain" {
                @for hot_key in top.writes.iter().chain(&top.reads).take(12) {
                    @let ((_, bucket), (_, text)) = (form::encode_name(&hot_key.bucket), form::encode_name(&hot_key.key));
                    li {
                        @if hot_key.is_truncated { (bucket) " / " (text) "…" }
                        @else {
                            a href=(form::key_url(&hot_key.bucket, &hot_key.key)) { (bucket) " / " (text) }
                        }
                    }
                }
            }
        }
    }
}

/// Renders the result of the last form from the URL. Only numbers and known words are accepted, so a link can't
/// inject text.
fn result_notice(params: &KeyParams) -> Markup {
    let number = |name: &str| params.form.get(name).and_then(|text| text.parse::<u8>().ok());
    let [Some(acked), Some(primaries), Some(fallbacks), Some(durable)] =
        ["acked", "primaries", "fallbacks", "durable"].map(number)
    else {
        return html! {
            @match params.form.get("done") {
                Some("written") => p class="notice good" role="status" { strong { "Acknowledged" } },
                Some("nothing") => p class="notice" role="status" { "There was nothing to change, so nothing was written." },
                _ => {},
            }
        };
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
