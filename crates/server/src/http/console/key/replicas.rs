//! Compares an object's copies across the nodes in its preference list.

use std::cmp::Reverse;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use maud::{Markup, html};
use stator_client::{
    EntryDocument, LocateDocument, LocatedNode, ReplicaDocument, StateDocument, VersionDocument,
};
use stator_core::membership::admin::{ClusterStatus, MemberStatus};
use stator_core::object::ObjectKey;
use stator_db::json;

use super::super::{format, survey};
use crate::http::api_state::ApiState;
use crate::http::problem::{Problem, kind};
use crate::locate::location;

/// How many bytes of a value are shown in the comparison.
const PREVIEW_BYTES: usize = 160;
/// How many entries of a version vector are shown.
const MAX_VECTOR_ENTRIES: usize = 12;

/// A node in the preference list, and its copy of the object.
struct NodeCopy {
    node: LocatedNode,
    role: String,
    report: Result<ReplicaDocument, String>,
}

/// The copies of an object on all nodes of its preference list.
pub(super) struct Copies {
    location: LocateDocument,
    cluster: ClusterStatus,
    /// The primaries, then the fallbacks.
    copies: Vec<NodeCopy>,
}

impl Copies {
    pub(super) async fn fetch(api: &ApiState, key: &ObjectKey) -> Result<Self, Problem> {
        let Some(placement) = location(&api.backend.view(), key, true) else {
            let detail = "this node does not know the ring yet: open the console of a member";
            return Err(Problem::new(kind::NOT_MEMBER, detail));
        };
        let cluster = survey::cluster(api).await?;
        let roles = (1..).map(|number| format!("replica {number}"));
        let primaries = placement.primaries.iter().zip(roles);
        let fallbacks = (1..).map(|number| format!("fallback {number}"));
        let nodes = primaries.chain(placement.fallbacks.iter().zip(fallbacks));
        let requests = nodes.map(async |(node, role)| {
            let report = match cluster.members.iter().find(|m| m.id.to_string() == node.id) {
                Some(member) => survey::replica(api, member, key).await,
                None => Err("the node is unknown".to_owned()),
            };
            NodeCopy { node: node.clone(), role, report }
        });
        let copies = join_all(requests).await;
        Ok(Self { location: placement, cluster, copies })
    }

    fn primaries(&self) -> &[NodeCopy] {
        &self.copies[..self.location.primaries.len()]
    }

    /// The object's state, if all primaries returned the same one.
    pub(super) fn agreed_state(&self) -> Option<&StateDocument> {
        let mut states =
            self.primaries().iter().map(|copy| copy.report.as_ref().ok()?.state.as_ref());
        let first = states.next()??;
        states.all(|state| state.is_some_and(|state| state.digest == first.digest)).then_some(first)
    }

    /// The copy or hint that has seen the most writes, and the name of its node.
    pub(super) fn newest(&self) -> Option<(&str, &StateDocument)> {
        let reports = self
            .copies
            .iter()
            .filter_map(|copy| Some((&*copy.node.name, copy.report.as_ref().ok()?)));
        let states =
            reports.flat_map(|(name, report)| states(report).map(move |state| (name, state)));
        let writes = |state: &StateDocument| {
            state.vector.iter().map(|entry| u128::from(entry.counter)).sum::<u128>()
        };
        states.min_by_key(|(_, state)| Reverse(writes(state)))
    }

    pub(super) fn agreement_badge(&self) -> Markup {
        agreement_badge(self.primaries())
    }

    pub(super) fn side_by_side(&self) -> Markup {
        let (location, labels) = (&self.location, StateLabels::new(&self.copies));
        html! {
            section {
                h2 { "Replicas " (self.agreement_badge()) }
                p {
                    "MD5 " code class="token" { (location.token) } ", "
                    a href={ "/console/ring?partition=" (location.partition) } { "partition " (location.partition) }
                    " of ring " (location.ring_version) "."
                }
                div class="sides" { @for copy in &self.copies { (card(&self.cluster, copy, &labels)) } }
            }
        }
    }
}

/// A node's own copy, and its hints.
fn states(report: &ReplicaDocument) -> impl Iterator<Item = &StateDocument> {
    report.state.iter().chain(report.hints.iter().map(|hint| &hint.state))
}

/// Labels each distinct state with a letter, in order of appearance.
struct StateLabels(Vec<String>);

impl StateLabels {
    fn new(copies: &[NodeCopy]) -> Self {
        let mut seen = Vec::new();
        for copy in copies {
            let Ok(report) = &copy.report else { continue };
            for state in states(report) {
                if !seen.contains(&state.digest) {
                    seen.push(state.digest.clone());
                }
            }
        }
        Self(seen)
    }

    fn letter(&self, state: &StateDocument) -> char {
        let index = self.0.iter().position(|digest| *digest == state.digest).unwrap_or(0);
        char::from_u32('A' as u32 + index.min(25) as u32).unwrap_or('?')
    }
}

/// Renders a badge that shows whether the replicas that responded agree.
fn agreement_badge(copies: &[NodeCopy]) -> Markup {
    let reports: Vec<_> = copies.iter().filter_map(|copy| copy.report.as_ref().ok()).collect();
    let digest = |report: &ReplicaDocument| report.state.as_ref().map(|state| state.digest.clone());
    let all_equal = reports.windows(2).all(|pair| digest(pair[0]) == digest(pair[1]));
    let all_empty = reports.iter().all(|report| report.state.is_none());
    let all_responded = reports.len() == copies.len();
    html! {
        @if reports.is_empty() { span class="badge down" { "no replica answered" } }
        @else if !all_equal { span class="badge down" { "replicas differ" } }
        @else if all_empty { span class="badge" { "no replica has it" } }
        @else if all_responded { span class="badge up" { "all replicas agree" } }
        @else { span class="badge joining" { (reports.len()) " of " (copies.len()) " answered, and they agree" } }
    }
}

fn card(cluster: &ClusterStatus, copy: &NodeCopy, labels: &StateLabels) -> Markup {
    let node = &copy.node;
    let member = cluster.members.iter().find(|member| member.id.to_string() == node.id);
    let colour = member.map(|member: &MemberStatus| format::colour(&cluster.members, member.id));
    html! {
        section class="card" {
            h3 {
                span class={ "swatch " (colour.unwrap_or_default()) } {} (node.name) " "
                span class="quiet" { (copy.role) } " "
                (format::badge(&node.state))
            }
            @match &copy.report {
                Err(reason) => p class="bad" { "no data: " (reason) },
                Ok(report) => {
                    @if let Some(reason) = &report.unreadable { p class="bad" { "can’t be read: " (reason) } }
                    @match &report.state {
                        Some(state) => (render_state(state, labels)),
                        None if report.unreadable.is_none() => p class="quiet" { "has no copy" },
                        None => {},
                    }
                    @if report.is_replica && !report.counts {
                        p class="bad" { "excluded from reads until it is refilled" }
                    }
                    @for hint in &report.hints {
                        h4 { "keeps a hint for " (hint.owner) }
                        (render_state(&hint.state, labels))
                    }
                },
            }
        }
    }
}

fn render_state(state: &StateDocument, labels: &StateLabels) -> Markup {
    let shown_count = state.siblings.len() as u64;
    html! {
        p {
            span class={ "state s" (labels.letter(state)) } { "state " (labels.letter(state)) } " "
            code title="digest" { (format::short_hex(&state.digest)) } " "
            span class="quiet" { (format::bytes(state.bytes)) @if state.conflicts == "lww" { ", last write wins" } }
        }
        @if state.siblings_count == 0 { p class="quiet" { "no versions left" } }
        @else if state.siblings_count > 1 { p class="warn" { (state.siblings_count) " siblings" } }
        @for version in &state.siblings { (render_version(version)) }
        @if shown_count < state.siblings_count { p class="quiet" { "… and " (state.siblings_count - shown_count) " more" } }
        p class="vector" {
            span class="quiet" { "version vector " }
            @for entry in state.vector.iter().take(MAX_VECTOR_ENTRIES) { (dot(entry)) " " }
            @if state.vector.len() > MAX_VECTOR_ENTRIES { "… " (state.vector.len() - MAX_VECTOR_ENTRIES) " more" }
        }
    }
}

/// The leading bytes of a version's value, as included in the replica's report.
pub(super) fn first_bytes(version: &VersionDocument) -> Vec<u8> {
    version.value.as_deref().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default()
}

pub(super) fn is_typed(version: &VersionDocument) -> bool {
    version.content_type.as_deref() == Some(json::MEDIA_TYPE)
}

/// Renders a version's value. Untyped values are truncated to `max_bytes`.
pub(super) fn preview(version: &VersionDocument, max_bytes: usize) -> Markup {
    let bytes = first_bytes(version);
    html! {
        @if version.deleted { p class="quiet" { "tombstone" } }
        @else if is_typed(version) {
            @match json::read(&bytes) {
                Ok(value) => (format::typed(&value)),
                Err(_) if bytes.is_empty() => p { "a set or a map, whose members are stored one by one" },
                Err(_) => p { "a large typed value" },
            }
        }
        @else { (format::value(&bytes[..bytes.len().min(max_bytes)], version.bytes as usize)) }
    }
}

fn render_version(version: &VersionDocument) -> Markup {
    html! {
        div class="version" {
            (preview(version, PREVIEW_BYTES))
            p class="quiet" {
                (dot(&version.dot)) " " time { (version.written_at.get(..19).unwrap_or_default().replace('T', " ")) }
                @if let Some(expiry) = &version.expires_at { ", expires " (expiry.get(..19).unwrap_or_default().replace('T', " ")) }
            }
        }
    }
}

fn dot(entry: &EntryDocument) -> Markup {
    html! { code class="dot" title=(entry.actor) { (entry.actor.get(..4).unwrap_or_default()) ":" (entry.counter) } }
}
