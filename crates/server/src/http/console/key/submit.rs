//! Handles the forms on an object's page.
//!
//! Each begins by reading the object again. If that is what the form showed, the write takes its context from this
//! read, and with it everything that the user hasn't changed. So no bytes, metadata or expiry travel through the
//! browser unless they are edited there.

use axum::extract::Request;
use bytes::Bytes;
use http::HeaderValue;
use maud::{Markup, html};
use stator_client::human::counted;
use stator_core::access::Permission;
use stator_core::object::{Metadata, ObjectKey, Value};
use stator_core::protocol::request::{PutResponse, ReplicaCounts};
use stator_core::quorum::QuorumSettings;
use stator_db::{Db, Error, Expiry, Put, has_members};

use super::super::confirm::{self, NextStep, OUTDATED, Question};
use super::super::form::{self, Form};
use super::super::page::Page;
use super::super::{format, layout, read_form};
use super::draft::{self, Draft};
use super::read::{self, ObjectView, Version};
use super::{KeyParams, edit, members};
use crate::http::api_state::ApiState;
use crate::http::kv::headers;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{self, DbOptions};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Put,
    Keep,
    Delete,
}

/// A form, and the object as it is now.
struct Submission<'a> {
    form: &'a Form,
    key: ObjectKey,
    view: ObjectView,
    db: Db<'a>,
}

/// `POST /console/key`.
pub(in super::super) async fn handle_post(api: &ApiState, request: Request) -> HandlerResult {
    let (form, _reservation) = read_form(api, request).await?;
    let page = Page::Key(KeyParams::parse(&form));
    let result = execute(api, &form).await;
    if let Err(problem) = &result
        && let Ok(Some(key)) = form::object_key(&form, api.config.max_key_bytes)
    {
        let way_out = after_error(api, &key, &form).await;
        return Ok(layout::error_page_with(api, &page, problem, &way_out));
    }
    Ok(confirm::respond(api, &page, result))
}

/// Renders the text that was entered, so that it isn't lost, and the forms for the object as it is now.
async fn after_error(api: &ApiState, key: &ObjectKey, form: &Form) -> Markup {
    let back = |_| html! { p { a href=(url(key)) { "Back" } } };
    let forms = edit::forms(api, key).await.unwrap_or_else(back);
    html! {
        @if let Some(text) = form.get("value") {
            section class="panel" {
                h2 { label for="entered" { "What you entered" } }
                (edit::text_area("entered", text))
            }
        }
        (forms)
    }
}

async fn execute(api: &ApiState, form: &Form) -> Result<NextStep, Problem> {
    let key = form::object_key(form, api.config.max_key_bytes)?
        .ok_or_else(|| Problem::new(kind::KEY_EMPTY, "no key is given: start at /console/key"))?;
    let action = match form.get("action") {
        Some("put") => Action::Put,
        Some("keep") => Action::Keep,
        Some("delete") => Action::Delete,
        _ => {
            let detail = "the form has no valid action: put, keep or delete";
            return Err(Problem::new(kind::BODY_MALFORMED, detail));
        }
    };
    let permission = if action == Action::Delete { Permission::Delete } else { Permission::Write };
    api.authorize(&[Permission::Read, permission], &key)?;
    let db = api.db(DbOptions { quorum: quorum(form)?, timeout: None });
    let view = read::object(&db, &key).await.map_err(Problem::from_read)?;
    let submission = Submission { form, key, view, db };
    match (action, form.get("shown")) {
        (Action::Put, Some(shown)) => submission.edit_members(shown).await,
        (Action::Put, None) => submission.put().await,
        (Action::Keep, _) => submission.keep().await,
        (Action::Delete, _) => submission.delete().await,
    }
}

fn quorum(form: &Form) -> Result<QuorumSettings, Problem> {
    let level =
        form.get("w").map(|text| query::level(kind::QUERY_INVALID, "w", text)).transpose()?;
    Ok(QuorumSettings { w: level, ..QuorumSettings::default() })
}

fn url(key: &ObjectKey) -> String {
    form::key_url(key.bucket().as_bytes(), key.key().as_bytes())
}

impl Submission<'_> {
    /// The content of the text field. Browsers always send line breaks as CRLF.
    fn text(&self) -> String {
        self.form.raw("value").unwrap_or_default().replace("\r\n", "\n")
    }

    fn check_unchanged(&self) -> Result<(), Problem> {
        if self.form.get("seen") == Some(&self.view.fingerprint()) {
            return Ok(());
        }
        let detail = "the value was written, deleted or has expired meanwhile, so nothing was written: \
                      check it below, and make your change again";
        Err(Problem::new(OUTDATED, detail))
    }

    async fn edit_members(&self, shown: &str) -> Result<NextStep, Problem> {
        let edit = members::Edit { shown, entered: &self.text() };
        Ok(match members::write(&self.db, &self.key, &self.view, edit).await? {
            None => self.done("done=nothing"),
            Some(outcome) => match outcome.ack {
                Some(ack) => self.acknowledged(ack.replicas),
                None => self.done("done=written"),
            },
        })
    }

    async fn put(&self) -> Result<NextStep, Problem> {
        self.check_unchanged()?;
        let text = self.text();
        let kept = draft::merged_metadata(&self.view.versions);
        let expiry = kept.as_ref().map_or(Expiry::Default, |kept| kept.expires_at.into());
        let metadata = self.with_content_type(kept.unwrap_or_default())?;
        let draft = Draft::new(&self.view);
        let bytes = match (&draft, &self.view.versions[..]) {
            (Draft::Value(_) | Draft::NotText, [Version { value, .. }]) if text == draft.text() => {
                if metadata.content_type == value.metadata.content_type {
                    return Ok(self.done("done=nothing"));
                }
                value.bytes.clone()
            }
            (Draft::NotText, _) if text.is_empty() => {
                let detail = "the text is empty, so nothing was written: enter a value, or keep one of the siblings";
                return Err(Problem::new(kind::BODY_MALFORMED, detail));
            }
            _ => {
                self.check_json(&text, &metadata)?;
                let replaces_unseen = matches!(draft, Draft::NotText | Draft::Members { .. });
                if replaces_unseen && !confirm::is_confirmed(self.form) {
                    return Ok(self.ask_to_replace(&text).into());
                }
                Bytes::from(text)
            }
        };
        self.write(Value { bytes, metadata }, expiry).await
    }

    /// Applies the form's content type, if the user has changed it.
    fn with_content_type(&self, mut metadata: Metadata) -> Result<Metadata, Problem> {
        if let Some(entered) = self.form.raw("content_type")
            && entered != draft::content_type_text(&metadata)
        {
            if HeaderValue::from_str(entered).is_err() {
                let detail = "the content type has characters that are not allowed in a header";
                return Err(Problem::new(kind::METADATA_INVALID, detail));
            }
            metadata.content_type = Bytes::copy_from_slice(entered.as_bytes());
        }
        headers::check_metadata_size(&metadata).map(|()| metadata)
    }

    /// Refuses text that the value's readers couldn't parse, such as two JSON objects one below the other.
    fn check_json(&self, text: &str, metadata: &Metadata) -> Result<(), Problem> {
        let content_type = draft::content_type_text(metadata).to_ascii_lowercase();
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        let is_document = |Version { value, .. }: &Version| {
            matches!(value.bytes.trim_ascii_start(), [b'{' | b'[', ..])
                && draft::check_json(&value.bytes).is_ok()
        };
        let versions = &self.view.versions;
        let way_out = if versions.len() > 1 && versions.iter().all(is_document) {
            "the siblings are JSON, so combine them into one value, or keep one of them"
        } else if media_type.ends_with("/json") || media_type.ends_with("+json") {
            "correct it, or change the content type"
        } else {
            return Ok(());
        };
        draft::check_json(text.as_bytes()).map_err(|error| {
            let detail =
                format!("the text is not JSON ({error}), so nothing was written: {way_out}");
            Problem::new(kind::BODY_MALFORMED, detail)
        })
    }

    fn ask_to_replace(&self, text: &str) -> Question {
        let extent = html! {
            p { "This is in " (edit::name(&self.key)) " now:" }
            (self.list(&self.view.versions))
            p { "All of it is replaced by this text:" }
            (format::value(text.as_bytes(), text.len()))
        };
        self.question("Replace the value?", extent, "Replace")
    }

    /// Keeps the chosen sibling with its metadata and expiry, and discards the others.
    async fn keep(&self) -> Result<NextStep, Problem> {
        self.check_unchanged()?;
        let (chosen, others): (Vec<&Version>, Vec<&Version>) = self
            .view
            .versions
            .iter()
            .partition(|version| self.form.get("etag") == Some(&version.etag));
        let missing = || {
            let detail = "the sibling to keep no longer exists, so nothing was written: read the \
                          object again";
            Problem::new(kind::NOT_FOUND, detail)
        };
        let mut value = chosen.first().ok_or_else(missing)?.value.clone();
        if !confirm::is_confirmed(self.form) {
            let siblings = counted(others.len() as u64, "sibling");
            let extent = html! {
                p { "This stays in " (edit::name(&self.key)) ":" }
                (self.list(chosen))
                p class="warn" { "This is discarded:" }
                (self.list(others))
            };
            let title = format!("Discard {siblings}?");
            return Ok(self.question(&title, extent, &format!("Discard {siblings}")).into());
        }
        if self.view.sample.is_some() && has_members(&value) {
            let whole = self.db.get(&self.key).await.map_err(Problem::from_read)?;
            let mut values =
                whole.state.siblings().iter().filter_map(|sibling| sibling.live(self.db.now()));
            value = values.find(|value| has_members(value)).ok_or_else(missing)?.clone();
        }
        let expiry = value.metadata.expires_at.into();
        self.write(value, expiry).await
    }

    async fn delete(&self) -> Result<NextStep, Problem> {
        if self.view.versions.is_empty() {
            return Ok(self.done("done=nothing"));
        }
        let member_count = match &self.view.sample {
            Some(sample) => {
                Some(self.db.count(&self.key, sample.kind()).await.map_err(Problem::from_read)?)
            }
            None => None,
        };
        let seen = format!("{}-{}", self.view.fingerprint(), member_count.unwrap_or_default());
        let was_asked = confirm::is_confirmed(self.form);
        if was_asked && (self.form.get("seen") == Some(&seen) || self.form.get("any").is_some()) {
            let context = self.view.reply.context.clone();
            return self.finish(self.db.delete(self.key.clone(), context).await);
        }
        let extent = html! {
            @if was_asked {
                p class="notice warn" role="alert" { "The value has changed meanwhile, so nothing was deleted." }
            }
            p {
                "This deletes " (edit::name(&self.key))
                @if let Some(count) = member_count { ", with all " strong { (format::count(count as u64)) " members" } }
                ":"
            }
            (self.list(&self.view.versions))
            // Otherwise a key that is written all the time could never be deleted.
            @if was_asked { p { label { input type="checkbox" name="any"; " Delete it even if it changes again" } } }
        };
        let form = self.form.with("seen", Some(seen));
        Ok(Question { form, ..self.question("Delete this key?", extent, "Delete") }.into())
    }

    fn list<'a>(&self, versions: impl IntoIterator<Item = &'a Version>) -> Markup {
        edit::versions(&self.view, versions, |_| html! {})
    }

    fn question(&self, title: &str, extent: Markup, button: &str) -> Question {
        Question {
            title: title.to_owned(),
            extent,
            form: self.form.clone(),
            prompt: None,
            is_administrative: false,
            button: button.to_owned(),
            cancel_url: url(&self.key),
        }
    }

    async fn write(&self, value: Value, expiry: Expiry) -> Result<NextStep, Problem> {
        let put = Put::new(self.key.clone(), self.view.reply.context.clone(), value, expiry);
        self.finish(self.db.put(put).await)
    }

    fn finish(&self, result: Result<PutResponse, Error>) -> Result<NextStep, Problem> {
        Ok(self.acknowledged(result.map_err(Problem::from_write)?.replicas))
    }

    fn acknowledged(&self, acks: ReplicaCounts) -> NextStep {
        let ReplicaCounts { primaries, fallbacks, durable, .. } = acks;
        let acked = acks.total();
        self.done(&format!(
            "acked={acked}&primaries={primaries}&fallbacks={fallbacks}&durable={durable}"
        ))
    }

    /// Returns to the object's page, which reads the result from `query`.
    fn done(&self, query: &str) -> NextStep {
        NextStep::Done(format!("{}&{query}", url(&self.key)))
    }
}
