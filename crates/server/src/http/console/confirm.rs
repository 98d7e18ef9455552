//! Asks before a change that can't be undone.
//!
//! A form without the field `confirm` changes nothing. Its response is a page that shows the extent of the
//! change, with the same form and that field. This needs no script, and no state on the node.

use axum::response::Response;
use http::StatusCode;
use maud::{Markup, html};

use super::form::Form;
use super::page::Page;
use super::{layout, token_field};
use crate::http::api_state::ApiState;
use crate::http::problem::Problem;
use crate::http::problem::kind::{self, Kind};

/// The refusal of a form whose page showed something that is no longer true.
pub(super) const OUTDATED: Kind = Kind {
    status: 409,
    slug: "page-outdated",
    title: "This has changed since the page was opened",
};

/// What follows a submitted form.
pub(super) enum NextStep {
    /// The URL of the page with the result.
    Done(String),
    Ask(Box<Question>),
}

pub(super) struct Question {
    pub(super) title: String,
    /// What would be lost. It is part of the form, so it may have fields.
    pub(super) extent: Markup,
    /// The fields to submit again.
    pub(super) form: Form,
    /// The label of a field in which the user must type the confirmation.
    pub(super) prompt: Option<&'static str>,
    pub(super) is_administrative: bool,
    pub(super) button: String,
    pub(super) cancel_url: String,
}

impl From<Question> for NextStep {
    fn from(question: Question) -> Self {
        Self::Ask(Box::new(question))
    }
}

/// Whether the form is the answer to a question without a prompt.
pub(super) fn is_confirmed(form: &Form) -> bool {
    form.get("confirm").is_some()
}

/// Whether the form is the answer to a question with a prompt. Fails if something other than `expected` was typed.
pub(super) fn has_typed(form: &Form, expected: &str) -> Result<bool, Problem> {
    match form.get("confirm") {
        None => Ok(false),
        Some(typed) if typed == expected => Ok(true),
        Some(_) => {
            let detail = format!("the confirmation is not {expected}, so nothing was changed");
            Err(Problem::new(kind::UNCONFIRMED, detail))
        }
    }
}

/// Responds to a form of `page`.
pub(super) fn respond(api: &ApiState, page: &Page, result: Result<NextStep, Problem>) -> Response {
    match result {
        Ok(NextStep::Done(url)) => layout::see_other(&url),
        Ok(NextStep::Ask(question)) => {
            let form = question.render(api, page);
            layout::static_page(api, page, StatusCode::OK, &question.title, &form)
        }
        Err(problem) => layout::error_page(api, page, &problem),
    }
}

impl Question {
    fn render(&self, api: &ApiState, page: &Page) -> Markup {
        // The admin token must not be written into a page.
        let kept = self.form.fields().filter(|(name, _)| !matches!(*name, "token" | "confirm"));
        html! {
            form id="question" class="panel" action={ "/console/" (page.path()) } method="post" autocomplete="off" {
                @for (name, value) in kept { input type="hidden" name=(name) value=(value); }
                (self.extent)
                p { strong { "This can’t be undone." } }
                div class="line" {
                    @if let Some(prompt) = self.prompt { (prompt_field(prompt)) }
                    @else { input type="hidden" name="confirm" value="yes"; }
                    @if self.is_administrative { (token_field(api)) }
                    button class="danger" { (self.button) }
                    a href=(self.cancel_url) { "Cancel" }
                }
            }
        }
    }
}

/// Renders the field that [`has_typed`] checks.
pub(super) fn prompt_field(label: &str) -> Markup {
    html! {
        label { (label) " " input id="confirm" name="confirm" required autocapitalize="none" autocomplete="off"; }
    }
}
