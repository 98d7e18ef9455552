//! The nodes page: each node's status and phi history, the hints it stores, and the hints stored for it.

use std::time::Duration;

use maud::{Markup, html};
use stator_client::human::natural_order;
use stator_client::zones::is_large;
use stator_client::{HintsDocument, NodeDocument, StepDocument};
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_status::member_state::state_name;

use super::content::Content;
use super::form::{self, Form};
use super::{capacity, format, plot, steps, survey};
use crate::http::api_state::ApiState;
use crate::http::console_state::{NodeReport, Survey, SurveyEntry};
use crate::http::history;
use crate::http::problem::Problem;

/// The phi at which a node is considered down. The chart's axis ends at twice this value.
const PHI_DOWN: f64 = stator_core::membership::MembershipConfig::PHI_THRESHOLD;

/// Selects the nodes to show. By default, a large cluster shows its zones and the nodes that need attention.
pub(super) struct NodesParams {
    zone: Option<String>,
    node: Option<String>,
    all: bool,
}

impl NodesParams {
    pub(super) fn parse(form: &Form) -> Self {
        let text = |name| form.get(name).map(str::to_owned);
        Self { zone: text("zone"), node: text("node"), all: form.get("all").is_some() }
    }

    pub(super) fn query(&self) -> String {
        let all = self.all.then_some("yes");
        form::query(&[("zone", self.zone.as_deref()), ("node", self.node.as_deref()), ("all", all)])
    }

    fn nodes<'a>(&self, survey: &'a Survey) -> Vec<&'a SurveyEntry> {
        let shows_all = self.all || !is_large(survey.nodes.len());
        let unhealthy: Vec<&str> =
            survey.problems().into_iter().flat_map(|(_, names)| names).collect();
        let is_selected = |member: &MemberStatus| match (&self.node, &self.zone) {
            (Some(name), _) => member.name == *name,
            (None, Some(zone)) => member.zone == *zone,
            (None, None) => shows_all || unhealthy.contains(&&*member.name),
        };
        survey.nodes.iter().filter(|node| is_selected(&node.member)).collect()
    }
}

pub(super) async fn content(api: &ApiState, params: &NodesParams) -> Result<Content, Problem> {
    let survey = survey::all(api).await?;
    let members: Vec<MemberStatus> = survey.nodes.iter().map(|node| node.member.clone()).collect();
    let (nodes, is_filtered) = (params.nodes(&survey), !params.query().is_empty());
    let content = html! {
        @if is_filtered {
            p { (nodes.len()) " of " (members.len()) " nodes. " a href="/console/nodes" { "Back to the whole cluster" } }
        } @else if is_large(members.len()) {
            section class="panel zones" { (capacity::table(&survey)) }
        }
        @for region in nodes.chunk_by(|a, b| a.member.region == b.member.region) {
            @if members.iter().any(|member| member.region != region[0].member.region) {
                h2 { "Region " (region[0].member.region) }
            }
            div class="cards" {
                @for node in region { (card(api, &survey, &members, node)) }
            }
        }
        p class="quiet" {
            "State, phi and silence are as seen by " (api.backend.name()) "; each node reports \
             the rest itself. Phi measures how unusual a silence is, on a logarithmic scale. A node is considered down above "
            (PHI_DOWN) " (the dashed line), or once a request to it times out."
        }
    };
    Ok(Content::new("Nodes").live("nodes", content))
}

fn card(api: &ApiState, survey: &Survey, members: &[MemberStatus], node: &SurveyEntry) -> Markup {
    let member = &node.member;
    let is_me = member.id == api.backend.me();
    let colour = format::colour(members, member.id);
    html! {
        section class={ "card " (colour) } id=(member.id) {
            h2 {
                span class={ "swatch " (colour) } {} (member.name) " "
                (format::badge(state_name(member.state)))
                @if is_me { " " span class="quiet" { "this node" } }
            }
            dl {
                dt { "share" } dd { (format::percent(member.share)) " of all replicas, weight " (member.weight.get()) ", zone " (member.zone) }
                @if !is_me { (suspicion(api, member)) }
                @match &node.report {
                    Ok(report) => (report_rows(report, &hints_for(survey, member))),
                    Err(reason) => {
                        dt { "hints awaiting it" } dd { (hints_for(survey, member)) } dt { "own report" } dd class="bad" { "no data: " (reason) } },
                }
                dt { "addresses" }
                dd class="addresses" {
                    "peers " (member.addresses.peer)
                    @if !member.addresses.http.is_empty() {
                        ", HTTP " a href=(super::layout::console_url(api, member)) { (member.addresses.http) }
                    }
                    @if !member.addresses.resp.is_empty() { ", Redis " (member.addresses.resp) }
                }
                dt { "id" } dd { code { (member.id) } }
            }
        }
    }
}

/// Renders a peer's current phi and its history over the last ten minutes.
fn suspicion(api: &ApiState, member: &MemberStatus) -> Markup {
    let phi = api.history.phi(member.id);
    let current = if member.phi.is_finite() && member.phi < 1000.0 {
        format!("{:.1}", member.phi)
    } else {
        "off the scale".to_owned()
    };
    let silence =
        member.silent_for.map(|silence| format!("seen {} ago", format::duration(silence)));
    html! {
        dt { "phi" }
        dd {
            strong class=[(member.state == MemberState::Down).then_some("bad")] { (current) } " "
            span class="quiet" { (silence.unwrap_or_else(|| "never seen".to_owned())) }
            (plot::sparkline(&phi, history::MAX_SAMPLES,2.0 * PHI_DOWN, "phi", Some(PHI_DOWN)))
        }
    }
}

/// Renders a node's own report.
fn report_rows(report: &NodeReport, pending_hints: &Markup) -> Markup {
    let node = &report.status.node;
    let seconds = report.history.step_seconds.max(1) as f64;
    let rate = |step: &StepDocument| steps::requests(step) as f64 / seconds;
    let rates: Vec<f64> = report.history.steps.iter().map(rate).collect();
    let y_max = plot::ceiling(rates.iter());
    let mut hints: Vec<&HintsDocument> = node.hints.iter().collect();
    hints.sort_by(|a, b| natural_order(&a.owner, &b.owner));
    html! {
        dt { "load" }
        dd {
            strong { (format::number(rates.last().copied().unwrap_or(0.0))) } " requests/s "
            span class="quiet" { "coordinated" }
            (plot::sparkline(&rates, steps::STEPS,y_max, "requests/s", None))
        }
        dt { "holds" }
        dd { (format::bytes(node.disk_bytes)) " on disk, " @if let Some(disk) = report.status.disk { (format::bytes(disk.free_bytes)) " free, " } (node.replicas) " partition replicas" (warnings(node)) }
        dt { "hints it keeps" }
        dd {
            @if node.hints.is_empty() { "none" @if node.counting_hints { " (still counting)" } }
            @for (index, hints) in hints.iter().enumerate() {
                @if index > 0 { ", " }
                (format::count(hints.objects)) " for " strong { (hints.owner) } " (" (format::bytes(hints.bytes)) ")"
            }
        }
        dt { "hints awaiting it" } dd { (pending_hints) }
        dt { "runs" }
        dd {
            "Stator " (node.version) " for " (format::duration(Duration::from_secs(node.uptime_seconds)))
            ", ring " (node.ring_version) ", " (node.shards) @if node.shards == 1 { " shard" } @else { " shards" }
        }
    }
}

fn warnings(node: &NodeDocument) -> Markup {
    html! {
        @if node.not_counting > 0 { span class="bad" { "; " (node.not_counting) " excluded from reads until refilled" } }
        @if node.trees_building > 0 { "; " (node.trees_building) " trees being built" }
        @if node.set_aside > 0 { span class="bad" { "; " (node.set_aside) " damaged objects quarantined" } }
        @if node.disk_reserved { span class="bad" { "; the disk is nearly full: new values are refused" } }
        @if node.silent_shards > 0 { span class="bad" { "; " (node.silent_shards) " shards unresponsive" } }
    }
}

/// Renders the number of hints that each of the other nodes stores for `member`.
fn hints_for(survey: &Survey, member: &MemberStatus) -> Markup {
    let id = member.id.to_string();
    let holders: Vec<(&str, &HintsDocument)> = survey
        .nodes
        .iter()
        .filter_map(|holder| Some((&holder.member.name, holder.report.as_ref().ok()?)))
        .filter_map(|(name, report)| {
            let hints = report.status.node.hints.iter().find(|hints| hints.id == id)?;
            Some((name.as_str(), hints))
        })
        .collect();
    html! {
        @if holders.is_empty() { "none" }
        @for (index, (holder, hints)) in holders.iter().enumerate() {
            @if index > 0 { ", " }
            (format::count(hints.objects)) " by " strong { (holder) }
        }
    }
}
