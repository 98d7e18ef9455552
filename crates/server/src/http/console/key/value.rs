//! The value of an object as the copies of its nodes show it, without a quorum read.

use maud::{Markup, html};
use stator_client::{StateDocument, VersionDocument};
use stator_db::json;

use super::super::show;
use super::side::{self, Copies};
use crate::clock;
use crate::http::when;

/// Whether only a read shows the value: a copy lacks the members of a set or a map, and does not say what several
/// versions amount to.
pub(super) fn needs_read(state: &StateDocument) -> bool {
    let is_partial = |version: &VersionDocument| {
        side::is_typed(version) && json::read(&side::first_bytes(version)).is_err()
    };
    state.siblings_count > 1 || state.siblings.iter().any(is_partial)
}

/// `address` is that of the object's page.
pub(super) fn panel(copies: &Copies, address: &str) -> Markup {
    html! {
        section class="panel" {
            h2 { "Value " (copies.verdict()) }
            @match copies.most_recent() {
                None => p { "No node that answered has a value." },
                Some((node, state)) => {
                    (versions(state))
                    @if copies.agreed().is_none() {
                        p class="quiet" { "This is the copy on " (node) ". A read may return more, and repairs replicas that are behind." }
                    }
                },
            }
            p class="actions" { a class="button strong" href={ (address) "&edit=yes" } { "Read and edit" } }
        }
    }
}

fn versions(state: &StateDocument) -> Markup {
    // Times in RFC 3339 and UTC sort as text.
    let now = when::rfc3339(clock::now());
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
                (side::preview(version, usize::MAX))
                p class="quiet" {
                    @if !side::is_typed(version) {
                        (show::bytes(version.bytes))
                        @if let Some(kind) = &version.content_type { " " (kind) } ", "
                    }
                    "written " (version.written_at)
                    @if let Some(expiry) = &version.expires_at { ", expires " (expiry) }
                }
            }
        }
        @if omitted > 0 { p class="quiet" { "… and " (omitted) " more" } }
    }
}
