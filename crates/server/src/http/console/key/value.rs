//! Shows an object's value from the nodes' local copies, without a quorum read.

use maud::{Markup, html};
use stator_client::{StateDocument, VersionDocument};
use stator_db::json;

use super::super::format;
use super::replicas::{self, Copies};
use crate::clock;
use crate::http::timestamp;

/// Whether showing the value needs a quorum read. A local copy doesn't include the members of a set or map,
/// and doesn't resolve siblings.
pub(super) fn needs_read(state: &StateDocument) -> bool {
    let is_partial = |version: &VersionDocument| {
        replicas::is_typed(version) && json::read(&replicas::first_bytes(version)).is_err()
    };
    state.siblings_count > 1 || state.siblings.iter().any(is_partial)
}

/// Renders the value panel. `url` is the URL of the object's page.
pub(super) fn panel(copies: &Copies, url: &str) -> Markup {
    html! {
        section class="panel" {
            h2 { "Value " (copies.agreement_badge()) }
            @match copies.newest() {
                None => p { "No node that answered has a value." },
                Some((node, state)) => {
                    (versions(state))
                    @if copies.agreed_state().is_none() {
                        p class="quiet" { "This is the copy on " (node) ". A read may return more, and repairs replicas that are behind." }
                    }
                },
            }
            p class="actions" { a class="button strong" href={ (url) "&edit=yes" } { "Read and edit" } }
        }
    }
}

fn versions(state: &StateDocument) -> Markup {
    // RFC 3339 timestamps in UTC can be compared as strings.
    let now = timestamp::rfc3339(clock::now());
    let is_live = |version: &&VersionDocument| {
        !version.deleted && version.expires_at.as_ref().is_none_or(|expiry| *expiry > now)
    };
    let live: Vec<&VersionDocument> = state.siblings.iter().filter(is_live).collect();
    let omitted = state.siblings_count.saturating_sub(state.siblings.len() as u64);
    html! {
        @if live.is_empty() && omitted == 0 { p { "The object was deleted or has expired." } }
        @if live.len() > 1 { p class="warn" { (live.len()) " concurrent versions" } }
        @for version in live {
            div class="version" {
                (replicas::preview(version, usize::MAX))
                p class="quiet" {
                    @if !replicas::is_typed(version) {
                        (format::bytes(version.bytes))
                        @if let Some(content_type) = &version.content_type { " " (content_type) } ", "
                    }
                    "written " (version.written_at)
                    @if let Some(expiry) = &version.expires_at { ", expires " (expiry) }
                }
            }
        }
        @if omitted > 0 { p class="quiet" { "… and " (omitted) " more" } }
    }
}
