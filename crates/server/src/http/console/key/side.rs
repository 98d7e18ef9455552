//! The copies of an object on the nodes of its preference list, side by side.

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

use super::super::{show, survey};
use crate::http::front::Front;
use crate::http::problem::{Problem, kind};
use crate::locate::location;

/// How many bytes of a value are shown in the comparison.
const PREVIEW: usize = 160;
/// How many entries of a version vector are shown.
const ENTRIES: usize = 12;

/// A node of the preference list, and its copy.
struct Side {
    place: LocatedNode,
    role: String,
    said: Result<ReplicaDocument, String>,
}

/// What each node of an object's preference list has of it.
pub(super) struct Copies {
    located: LocateDocument,
    cluster: ClusterStatus,
    /// The primaries, then the fallbacks.
    sides: Vec<Side>,
}

impl Copies {
    pub(super) async fn of(front: &Front, key: &ObjectKey) -> Result<Self, Problem> {
        let Some(located) = location(&front.backend.view(), key) else {
            let detail = "this node does not know the ring yet: open the console of a member";
            return Err(Problem::new(kind::NOT_MEMBER, detail));
        };
        let cluster = survey::cluster(front).await?;
        let roles = (1..).map(|number| format!("replica {number}"));
        let primaries = located.primaries.iter().zip(roles);
        let fallbacks = (1..).map(|number| format!("fallback {number}"));
        let all = primaries.chain(located.fallbacks.iter().zip(fallbacks));
        let asked = all.map(async |(place, role)| {
            let said = match cluster.members.iter().find(|m| m.id.to_string() == place.id) {
                Some(member) => survey::replica(front, member, key).await,
                None => Err("the node is unknown".to_owned()),
            };
            Side { place: place.clone(), role, said }
        });
        let sides = join_all(asked).await;
        Ok(Self { located, cluster, sides })
    }

    fn primaries(&self) -> &[Side] {
        &self.sides[..self.located.primaries.len()]
    }

    /// The state of the object, if every primary has answered with the same one.
    pub(super) fn agreed(&self) -> Option<&StateDocument> {
        let mut states =
            self.primaries().iter().map(|side| side.said.as_ref().ok()?.state.as_ref());
        let first = states.next()??;
        states.all(|state| state.is_some_and(|state| state.digest == first.digest)).then_some(first)
    }

    /// The copy or hint that has seen the most writes, and the name of its node.
    pub(super) fn most_recent(&self) -> Option<(&str, &StateDocument)> {
        let answers = self
            .sides
            .iter()
            .filter_map(|side| Some((&*side.place.name, side.said.as_ref().ok()?)));
        let states = answers.flat_map(|(name, said)| states(said).map(move |state| (name, state)));
        let writes = |state: &StateDocument| {
            state.vector.iter().map(|entry| u128::from(entry.counter)).sum::<u128>()
        };
        states.min_by_key(|(_, state)| Reverse(writes(state)))
    }

    pub(super) fn verdict(&self) -> Markup {
        verdict(self.primaries())
    }

    pub(super) fn side_by_side(&self) -> Markup {
        let (located, names) = (&self.located, States::of(&self.sides));
        html! {
            section {
                h2 { "Replicas " (self.verdict()) }
                p {
                    "MD5 " code class="token" { (located.token) } ", "
                    a href={ "/console/ring?partition=" (located.partition) } { "partition " (located.partition) }
                    " of ring " (located.ring_version) "."
                }
                div class="sides" { @for side in &self.sides { (card(&self.cluster, side, &names)) } }
            }
        }
    }
}

/// A node's own copy, and its hints.
fn states(said: &ReplicaDocument) -> impl Iterator<Item = &StateDocument> {
    said.state.iter().chain(said.hints.iter().map(|hint| &hint.state))
}

/// Gives each different state a letter, in the order in which the states appear.
struct States(Vec<String>);

impl States {
    fn of(sides: &[Side]) -> Self {
        let mut seen = Vec::new();
        for side in sides {
            let Ok(said) = &side.said else { continue };
            for state in states(said) {
                if !seen.contains(&state.digest) {
                    seen.push(state.digest.clone());
                }
            }
        }
        Self(seen)
    }

    fn letter(&self, state: &StateDocument) -> char {
        let place = self.0.iter().position(|digest| *digest == state.digest).unwrap_or(0);
        char::from_u32('A' as u32 + place.min(25) as u32).unwrap_or('?')
    }
}

/// Whether all replicas that could be queried have the same state.
fn verdict(sides: &[Side]) -> Markup {
    let known: Vec<_> = sides.iter().filter_map(|side| side.said.as_ref().ok()).collect();
    let digest = |said: &ReplicaDocument| said.state.as_ref().map(|state| state.digest.clone());
    let same = known.windows(2).all(|pair| digest(pair[0]) == digest(pair[1]));
    let nothing = known.iter().all(|said| said.state.is_none());
    let all = known.len() == sides.len();
    html! {
        @if known.is_empty() { span class="badge down" { "no replica answered" } }
        @else if !same { span class="badge down" { "replicas differ" } }
        @else if nothing { span class="badge" { "no replica has it" } }
        @else if all { span class="badge up" { "all replicas agree" } }
        @else { span class="badge joining" { (known.len()) " of " (sides.len()) " answered, and they agree" } }
    }
}

fn card(cluster: &ClusterStatus, side: &Side, names: &States) -> Markup {
    let place = &side.place;
    let member = cluster.members.iter().find(|member| member.id.to_string() == place.id);
    let colour = member.map(|member: &MemberStatus| show::colour(&cluster.members, member.id));
    html! {
        section class="card" {
            h3 {
                span class={ "swatch " (colour.unwrap_or_default()) } {} (place.name) " "
                span class="quiet" { (side.role) } " "
                (show::badge(&place.state))
            }
            @match &side.said {
                Err(why) => p class="bad" { "no data: " (why) },
                Ok(said) => {
                    @if let Some(why) = &said.unreadable { p class="bad" { "can’t be read: " (why) } }
                    @match &said.state {
                        Some(state) => (told(state, names)),
                        None if said.unreadable.is_none() => p class="quiet" { "has no copy" },
                        None => {},
                    }
                    @if said.is_replica && !said.counts {
                        p class="bad" { "does not count in reads until it is refilled" }
                    }
                    @for hint in &said.hints {
                        h4 { "keeps a hint for " (hint.owner) }
                        (told(&hint.state, names))
                    }
                },
            }
        }
    }
}

fn told(state: &StateDocument, names: &States) -> Markup {
    let shown = state.siblings.len() as u64;
    html! {
        p {
            span class={ "state s" (names.letter(state)) } { "state " (names.letter(state)) } " "
            code title="digest" { (show::short(&state.digest)) } " "
            span class="quiet" { (show::bytes(state.bytes)) @if state.conflicts == "lww" { ", last write wins" } }
        }
        @if state.siblings_count == 0 { p class="quiet" { "no versions left" } }
        @else if state.siblings_count > 1 { p class="warn" { (state.siblings_count) " siblings" } }
        @for version in &state.siblings { (one_version(version)) }
        @if shown < state.siblings_count { p class="quiet" { "… and " (state.siblings_count - shown) " more" } }
        p class="vector" {
            span class="quiet" { "version vector " }
            @for entry in state.vector.iter().take(ENTRIES) { (dot(entry)) " " }
            @if state.vector.len() > ENTRIES { "… " (state.vector.len() - ENTRIES) " more" }
        }
    }
}

/// The first bytes of a version, as far as a copy has them.
pub(super) fn first_bytes(version: &VersionDocument) -> Vec<u8> {
    version.value.as_deref().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default()
}

pub(super) fn is_typed(version: &VersionDocument) -> bool {
    version.content_type.as_deref() == Some(json::MEDIA_TYPE)
}

/// The value of a version; of an untyped one, at most `max_bytes`.
pub(super) fn preview(version: &VersionDocument, max_bytes: usize) -> Markup {
    let bytes = first_bytes(version);
    html! {
        @if version.deleted { p class="quiet" { "tombstone" } }
        @else if is_typed(version) {
            @match json::read(&bytes) {
                Ok(value) => (show::typed(&value)),
                Err(_) if bytes.is_empty() => p { "a set or a map, whose members are stored one by one" },
                Err(_) => p { "a large typed value" },
            }
        }
        @else { (show::value(&bytes[..bytes.len().min(max_bytes)], version.bytes as usize)) }
    }
}

fn one_version(version: &VersionDocument) -> Markup {
    html! {
        div class="version" {
            (preview(version, PREVIEW))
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
