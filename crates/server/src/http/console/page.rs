//! The console's pages, and their parameters.

use stator_core::access::Permission;

use super::content::Content;
use super::form::Form;
use super::{buckets, changes, key, nodes, overview, ring, traffic};
use crate::access::Needs;
use crate::http::front::Front;
use crate::http::problem::{Problem, kind};

pub(super) enum Page {
    Overview,
    Ring(ring::Asked),
    Nodes(nodes::Asked),
    Buckets(buckets::Asked),
    Key(key::Asked),
    Changes(changes::Asked),
    Traffic(traffic::Asked),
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
    /// The page at a path below `/console`, with the parameters of its query.
    pub(super) fn read(place: &str, form: &Form) -> Result<Self, Problem> {
        match place {
            "" if form.get("partition").is_none() => Ok(Self::Overview),
            // Bookmarks of a partition may lack the path.
            "" | "ring" => Ok(Self::Ring(ring::Asked::read(form)?)),
            "nodes" => Ok(Self::Nodes(nodes::Asked::read(form))),
            "buckets" => Ok(Self::Buckets(buckets::Asked::read(form))),
            "key" => Ok(Self::Key(key::Asked::read(form))),
            "changes" => Ok(Self::Changes(changes::Asked::read(form))),
            "traffic" => Ok(Self::Traffic(traffic::Asked::read(form))),
            _ => {
                let detail = "the console has no such page: start at /console";
                Err(Problem::new(kind::NO_SUCH_PATH, detail))
            }
        }
    }

    /// The page as its stream makes it again and again, which must never cause quorum reads.
    pub(super) fn for_updates(self) -> Self {
        match self {
            Self::Key(asked) => Self::Key(asked.without_reads()),
            other => other,
        }
    }

    /// Its path below `/console`.
    pub(super) fn place(&self) -> &'static str {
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
            Self::Ring(asked) => asked.query(),
            Self::Key(asked) => asked.query(),
            Self::Traffic(asked) => asked.query(),
            Self::Nodes(asked) => asked.query(),
            Self::Overview | Self::Buckets(_) | Self::Changes(_) => String::new(),
        }
    }

    /// The address of the stream that keeps it up to date; none if it stays as it is.
    pub(super) fn events(&self) -> Option<String> {
        let is_live = if let Self::Buckets(asked) = self { asked.is_live() } else { true };
        is_live.then(|| format!("/console/events/{}?{}", self.place(), self.query()))
    }

    pub(super) fn methods(&self) -> &'static str {
        match self {
            Self::Key(_) | Self::Changes(_) | Self::Buckets(_) => "GET, HEAD, POST",
            Self::Overview | Self::Ring(_) | Self::Nodes(_) | Self::Traffic(_) => "GET, HEAD",
        }
    }

    /// Refuses clients that may not see it. The page of an object asks for rights on that object.
    pub(super) fn check(&self, front: &Front) -> Result<(), Problem> {
        let needs = match self {
            Self::Buckets(asked) => return buckets::check(front, asked),
            Self::Key(asked) => return key::check(front, asked),
            Self::Overview
            | Self::Ring(_)
            | Self::Nodes(_)
            | Self::Changes(_)
            | Self::Traffic(_) => Needs::Cluster(Permission::Monitor),
        };
        front.client.may(needs).map_err(|denied| Problem::from(&denied))
    }

    pub(super) async fn content(&self, front: &Front) -> Result<Content, Problem> {
        // A page that keeps itself up to date asks again each time.
        self.check(front)?;
        match self {
            Self::Ring(asked) => ring::content(front, asked).await,
            Self::Overview => overview::content(front).await,
            Self::Nodes(asked) => nodes::content(front, asked).await,
            Self::Buckets(asked) => buckets::content(front, asked).await,
            Self::Key(asked) => key::content(front, asked).await,
            Self::Changes(asked) => changes::content(front, asked).await,
            Self::Traffic(asked) => traffic::content(front, asked).await,
        }
    }
}
