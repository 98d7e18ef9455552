//! The console's pages, and their parameters.

use stator_core::access::Permission;

use super::content::Content;
use super::form::Form;
use super::{buckets, changes, key, nodes, overview, ring, traffic};
use crate::access::Requirement;
use crate::http::api_state::ApiState;
use crate::http::problem::{Problem, kind};

pub(super) enum Page {
    Overview,
    Ring(ring::RingParams),
    Nodes(nodes::NodesParams),
    Buckets(buckets::BucketsParams),
    Key(key::KeyParams),
    Changes(changes::ChangesParams),
    Traffic(traffic::TrafficParams),
}

/// The path of each page below `/console`, and its title.
pub(super) const TABS: [(&str, &str); 7] = [
    ("", "Overview"),
    ("nodes", "Nodes"),
    ("traffic", "Traffic"),
    ("buckets", "Buckets"),
    ("key", "Key"),
    ("ring", "Ring"),
    ("changes", "Ring changes"),
];

impl Page {
    /// Parses a path below `/console` and its query parameters.
    pub(super) fn parse(path: &str, form: &Form) -> Result<Self, Problem> {
        match path {
            "" if form.get("partition").is_none() => Ok(Self::Overview),
            // Bookmarks may link to a partition as `/console?partition=N`, without `/ring`.
            "" | "ring" => Ok(Self::Ring(ring::RingParams::parse(form)?)),
            "nodes" => Ok(Self::Nodes(nodes::NodesParams::parse(form))),
            "buckets" => Ok(Self::Buckets(buckets::BucketsParams::parse(form))),
            "key" => Ok(Self::Key(key::KeyParams::parse(form))),
            "changes" => Ok(Self::Changes(changes::ChangesParams::parse(form))),
            "traffic" => Ok(Self::Traffic(traffic::TrafficParams::parse(form))),
            _ => {
                let detail = "the console has no such page: start at /console";
                Err(Problem::new(kind::NO_SUCH_PATH, detail))
            }
        }
    }

    /// The variant of this page for live updates, which must never cause quorum reads.
    pub(super) fn for_updates(self) -> Self {
        match self {
            Self::Key(params) => Self::Key(params.without_reads()),
            other => other,
        }
    }

    /// The page's path below `/console`.
    pub(super) fn path(&self) -> &'static str {
        match self {
            Self::Overview => "",
            Self::Ring(_) => "ring",
            Self::Nodes(_) => "nodes",
            Self::Buckets(_) => "buckets",
            Self::Key(_) => "key",
            Self::Changes(_) => "changes",
            Self::Traffic(_) => "traffic",
        }
    }

    fn query(&self) -> String {
        match self {
            Self::Ring(params) => params.query(),
            Self::Key(params) => params.query(),
            Self::Traffic(params) => params.query(),
            Self::Nodes(params) => params.query(),
            Self::Overview | Self::Buckets(_) | Self::Changes(_) => String::new(),
        }
    }

    /// The URL of the page's update stream, or `None` for a static page.
    pub(super) fn events_url(&self) -> Option<String> {
        let is_live = if let Self::Buckets(params) = self { params.is_live() } else { true };
        is_live.then(|| format!("/console/events/{}?{}", self.path(), self.query()))
    }

    pub(super) fn methods(&self) -> &'static str {
        match self {
            Self::Key(_) | Self::Changes(_) | Self::Buckets(_) => "GET, HEAD, POST",
            Self::Overview | Self::Ring(_) | Self::Nodes(_) | Self::Traffic(_) => "GET, HEAD",
        }
    }

    /// Checks that the client may view the page. An object's page requires permission on that object.
    pub(super) fn authorize(&self, api: &ApiState) -> Result<(), Problem> {
        let requirement = match self {
            Self::Buckets(params) => return buckets::authorize(api, params),
            Self::Key(params) => return key::authorize(api, params),
            Self::Overview
            | Self::Ring(_)
            | Self::Nodes(_)
            | Self::Changes(_)
            | Self::Traffic(_) => Requirement::Cluster(Permission::Monitor),
        };
        api.backend.require(requirement).map_err(|denied| Problem::from(&denied))
    }

    pub(super) async fn content(&self, api: &ApiState) -> Result<Content, Problem> {
        // Live pages are re-authorised on every update.
        self.authorize(api)?;
        match self {
            Self::Ring(params) => ring::content(api, params).await,
            Self::Overview => overview::content(api).await,
            Self::Nodes(params) => nodes::content(api, params).await,
            Self::Buckets(params) => buckets::content(api, params).await,
            Self::Key(params) => key::content(api, params).await,
            Self::Changes(params) => changes::content(api, params).await,
            Self::Traffic(params) => traffic::content(api, params).await,
        }
    }
}
