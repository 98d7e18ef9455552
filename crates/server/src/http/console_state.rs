//! What all pages of a node's console share: the number of streams, the last answers of the members,
//! and the connections to them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use stator_client::{
    Client, ClusterDocument, DiskDocument, Endpoint, HistoryDocument, InvalidEndpoint,
    NodeDocument, StalenessDocument,
};
use stator_core::membership::admin::MemberStatus;
use tokio::sync::watch;

use crate::tls::Tls;
use tokio::time::Instant;

/// How many pages of each [`Audience`] may be kept up to date at the same time, and how many of one user.
const MAX_STREAMS: usize = 64;
const MAX_STREAMS_PER_USER: usize = 32;

/// Those who administer the cluster have streams of their own, which other users can't use up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    Administrators,
    Others,
}

/// Who watches a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Viewer {
    pub(super) audience: Audience,
    /// None in a cluster without users.
    pub(super) user: Option<String>,
}

/// Counts as one of a viewer's streams until it is dropped.
pub(super) struct StreamPermit {
    _viewer: Arc<Viewer>,
}

pub(super) struct Survey {
    pub(super) asked: Instant,
    /// The cluster as this node sees it.
    pub(super) cluster: ClusterDocument,
    /// In the order of the cluster's members.
    pub(super) nodes: Vec<Surveyed>,
    /// The ids of the members whose replacement or removal is staged. Known only while a member is down.
    pub(super) departing: Vec<String>,
}

pub(super) struct Surveyed {
    pub(super) member: MemberStatus,
    /// The report, or why the node could not be queried.
    pub(super) said: Result<Said, String>,
}

/// A node's own report.
pub(super) struct Said {
    pub(super) node: NodeDocument,
    /// None if the node stores in memory, or its version does not report it.
    pub(super) disk: Option<DiskDocument>,
    pub(super) history: HistoryDocument,
    /// None if the node's version does not estimate staleness.
    pub(super) staleness: Option<StalenessDocument>,
}

pub(super) struct ConsoleState {
    closing: OnceLock<watch::Receiver<()>>,
    streams: Mutex<Vec<Weak<Viewer>>>,
    /// Locked while members are asked. Other readers wait and then use the same answers.
    pub(super) survey: tokio::sync::Mutex<Option<Arc<Survey>>>,
    clients: Mutex<HashMap<String, Client>>,
    tls: Tls,
}

impl ConsoleState {
    pub(super) fn new(tls: Tls) -> Self {
        Self {
            closing: OnceLock::new(),
            streams: Mutex::default(),
            survey: tokio::sync::Mutex::default(),
            clients: Mutex::default(),
            tls,
        }
    }

    /// Streams end when the sender of `closing` is dropped, which happens when the node stops.
    pub(super) fn ends_with(&self, closing: watch::Receiver<()>) {
        // This is called only once.
        let _ = self.closing.set(closing);
    }

    /// Resolves when the node stops.
    pub(super) async fn closed(&self) {
        let Some(closing) = self.closing.get() else { return std::future::pending().await };
        // Nothing is ever sent here: this resolves when the sender is dropped.
        let _ = closing.clone().changed().await;
    }

    /// A place for one more stream, if there is one.
    pub(super) fn stream(&self, viewer: Viewer) -> Option<StreamPermit> {
        let mut streams = self.streams.lock().unwrap_or_else(PoisonError::into_inner);
        streams.retain(|stream| stream.strong_count() > 0);
        let open = || streams.iter().filter_map(Weak::upgrade);
        let of_audience = open().filter(|other| other.audience == viewer.audience).count();
        let of_user = open().filter(|other| other.user.is_some() && **other == viewer).count();
        if of_audience >= MAX_STREAMS || of_user >= MAX_STREAMS_PER_USER {
            return None;
        }
        let viewer = Arc::new(viewer);
        streams.push(Arc::downgrade(&viewer));
        Some(StreamPermit { _viewer: viewer })
    }

    /// A client for the node at an HTTP address. Clients, and their connections, are kept.
    pub(super) fn client(&self, address: &str) -> Result<Client, InvalidEndpoint> {
        let endpoint = match self.tls.members() {
            Some(tls) => format!("https://{address}").parse::<Endpoint>()?.with_tls(&tls),
            None => address.parse()?,
        };
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        // After a renewal, a client has another certificate.
        let known = clients.get(address).filter(|client| *client.endpoint() == endpoint);
        if let Some(client) = known {
            return Ok(client.clone());
        }
        let client = Client::new(endpoint);
        clients.insert(address.to_owned(), client.clone());
        Ok(client)
    }

    /// Drops the clients of addresses that no member has any more.
    pub(super) fn keep_clients(&self, is_member: impl Fn(&str) -> bool) {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        clients.retain(|address, _| is_member(address));
    }
}
