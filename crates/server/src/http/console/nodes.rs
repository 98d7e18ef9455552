//! The nodes: the condition of each, how much it was suspected, and hints that it stores or that
//! others store for it.

use std::time::Duration;

use maud::{Markup, html};
use stator_client::human::natural_order;
use stator_client::zones::is_large;
use stator_client::{HintsDocument, NodeDocument, StepDocument};
use stator_core::membership::admin::{MemberState, MemberStatus};

use super::content::Content;
use super::form::{self, Form};
use super::{capacity, plot, show, steps, survey};
use crate::http::console_state::{Said, Survey, Surveyed};
use crate::http::front::Front;
use crate::http::history;
use crate::http::problem::Problem;

/// From this suspicion on, a node is considered down (`MembershipConfig::PHI_THRESHOLD`). The drawing
/// ends at twice this value.
const PHI_DOWN: f64 = stator_core::membership::MembershipConfig::PHI_THRESHOLD;

/// The nodes to show. Without a choice, a large cluster shows its zones and the nodes that need attention.
pub(super) struct Asked {
    zone: Option<String>,
    node: Option<String>,
    all: bool,
}

impl Asked {
    pub(super) fn read(form: &Form) -> Self {
        let text = |name| form.get(name).map(str::to_owned);
        Self { zone: text("zone"), node: text("node"), all: form.get("all").is_some() }
    }

    pub(super) fn query(&self) -> String {
        let all = self.all.then_some("yes");
        form::query(&[("zone", self.zone.as_deref()), ("node", self.node.as_deref()), ("all", all)])
    }

    fn nodes<'a>(&self, survey: &'a Survey) -> Vec<&'a Surveyed> {
        let shows_all = self.all || !is_large(survey.nodes.len());
        let troubled: Vec<&str> =
            survey.problems().into_iter().flat_map(|(_, names)| names).collect();
        let is_shown = |member: &MemberStatus| match (&self.node, &self.zone) {
            (Some(name), _) => member.name == *name,
            (None, Some(zone)) => member.zone == *zone,
            (None, None) => shows_all || troubled.contains(&&*member.name),
        };
        survey.nodes.iter().filter(|node| is_shown(&node.member)).collect()
    }
}

pub(super) async fn content(front: &Front, asked: &Asked) -> Result<Content, Problem> {
    let survey = survey::all(front).await?;
    let members: Vec<MemberStatus> = survey.nodes.iter().map(|node| node.member.clone()).collect();
    let (nodes, is_chosen) = (asked.nodes(&survey), !asked.query().is_empty());
    let content = html! {
        @if is_chosen {
            p { (nodes.len()) " of " (members.len()) " nodes. " a href="/console/nodes" { "Back to the whole cluster" } }
        } @else if is_large(members.len()) {
            section class="panel zones" { (capacity::table(&survey)) }
        }
        div class="cards" {
            @for node in nodes { (card(front, &survey, &members, node)) }
        }
        p class="quiet" {
            "State, phi and silence are as seen by " (front.backend.name()) "; each node reports \
             the rest itself. Phi shows how unusual a silence is, as a power of ten; above "
            (PHI_DOWN) " (the dashed line), or once a request has waited for it in vain, a node is considered down."
        }
    };
    Ok(Content::new("Nodes").live("nodes", content))
}

fn card(front: &Front, survey: &Survey, members: &[MemberStatus], node: &Surveyed) -> Markup {
    let member = &node.member;
    let is_me = member.id == front.backend.me();
    let colour = show::colour(members, member.id);
    html! {
        section class={ "card " (colour) } id=(member.id) {
            h2 {
                span class={ "swatch " (colour) } {} (member.name) " "
                (show::badge(show::state(member.state)))
                @if is_me { " " span class="quiet" { "this node" } }
            }
            dl {
                dt { "share" } dd { (show::percent(member.share)) " of all replicas, weight " (member.weight.get()) ", zone " (member.zone) }
                @if !is_me { (suspicion(front, member)) }
                @match &node.said {
                    Ok(said) => (told(said, &kept_for(survey, member))),
                    Err(why) => {
                        dt { "hints for it" } dd { (kept_for(survey, member)) } dt { "itself" } dd class="bad" { "no data: " (why) } },
                }
                dt { "addresses" }
                dd class="addresses" {
                    "peers " (member.addresses.peer)
                    @if !member.addresses.http.is_empty() {
                        ", HTTP " a href={ (front.config.tls.scheme()) "://" (member.addresses.http) "/console" } { (member.addresses.http) }
                    }
                    @if !member.addresses.resp.is_empty() { ", Redis " (member.addresses.resp) }
                }
                dt { "id" } dd { code { (member.id) } }
            }
        }
    }
}

/// How much this node suspects another one: now, and over the last ten minutes.
fn suspicion(front: &Front, member: &MemberStatus) -> Markup {
    let phi = front.history.phi(member.id);
    let now = if member.phi.is_finite() && member.phi < 1000.0 {
        format!("{:.1}", member.phi)
    } else {
        "beyond measure".to_owned()
    };
    let silent = member.silent_for.map(|silent| format!("heard {} ago", show::duration(silent)));
    html! {
        dt { "phi" }
        dd {
            strong class=[(member.state == MemberState::Down).then_some("bad")] { (now) } " "
            span class="quiet" { (silent.unwrap_or_else(|| "never heard".to_owned())) }
            (plot::spark(&phi, history::KEPT, (2.0 * PHI_DOWN, "phi"), Some(PHI_DOWN)))
        }
    }
}

/// A node's own report.
fn told(said: &Said, kept_for: &Markup) -> Markup {
    let node = &said.node;
    let seconds = said.history.step_seconds.max(1) as f64;
    let rate = |step: &StepDocument| steps::requests(step) as f64 / seconds;
    let rates: Vec<f64> = said.history.steps.iter().map(rate).collect();
    let top = plot::ceiling(rates.iter());
    let mut hints: Vec<&HintsDocument> = node.hints.iter().collect();
    hints.sort_by(|one, other| natural_order(&one.owner, &other.owner));
    html! {
        dt { "load" }
        dd {
            strong { (show::figure(rates.last().copied().unwrap_or(0.0))) } " requests/s "
            span class="quiet" { "coordinated" }
            (plot::spark(&rates, steps::STEPS, (top, "requests/s"), None))
        }
        dt { "holds" }
        dd { (show::bytes(node.disk_bytes)) " on disk, " @if let Some(disk) = said.disk { (show::bytes(disk.free_bytes)) " free, " } (node.replicas) " partition replicas" (complaints(node)) }
        dt { "hints it keeps" }
        dd {
            @if node.hints.is_empty() { "none" @if node.counting_hints { " (still counting)" } }
            @for (place, hints) in hints.iter().enumerate() {
                @if place > 0 { ", " }
                (show::count(hints.objects)) " for " strong { (hints.owner) } " (" (show::bytes(hints.bytes)) ")"
            }
        }
        dt { "hints for it" } dd { (kept_for) }
        dt { "runs" }
        dd {
            "Stator " (node.version) " for " (show::duration(Duration::from_secs(node.uptime_seconds)))
            ", ring " (node.ring_version) ", " (node.shards) @if node.shards == 1 { " shard" } @else { " shards" }
        }
    }
}

fn complaints(node: &NodeDocument) -> Markup {
    html! {
        @if node.not_counting > 0 { span class="bad" { "; " (node.not_counting) " do not count in reads until refilled" } }
        @if node.trees_building > 0 { "; " (node.trees_building) " trees being built" }
        @if node.set_aside > 0 { span class="bad" { "; " (node.set_aside) " damaged objects set aside" } }
        @if node.disk_reserved { span class="bad" { "; the disk is nearly full: new values are refused" } }
        @if node.silent_shards > 0 { span class="bad" { "; " (node.silent_shards) " shards do not answer" } }
    }
}

/// The hints that other nodes store for a node.
fn kept_for(survey: &Survey, member: &MemberStatus) -> Markup {
    let id = member.id.to_string();
    let held: Vec<(&str, &HintsDocument)> = survey
        .nodes
        .iter()
        .filter_map(|holder| Some((&holder.member.name, holder.said.as_ref().ok()?)))
        .filter_map(|(name, said)| {
            let found = said.node.hints.iter().find(|hints| hints.id == id)?;
            Some((name.as_str(), found))
        })
        .collect();
    html! {
        @if held.is_empty() { "none" }
        @for (place, (holder, hints)) in held.iter().enumerate() {
            @if place > 0 { ", " }
            (show::count(hints.objects)) " by " strong { (holder) }
        }
    }
}
