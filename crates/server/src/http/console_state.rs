//! State shared by all console pages: open streams, the cached survey, and clients for the other members.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use stator_client::{
    AvailabilityDocument, Client, HistoryDocument, InvalidEndpoint, StalenessDocument,
};
use stator_core::membership::admin::MemberStatus;
use stator_status::survey::ClusterReport;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::tls::Tls;

/// The maximum number of live update streams per [`Audience`].
const MAX_STREAMS: usize = 64;
/// The maximum number of live update streams per user.
const MAX_STREAMS_PER_USER: usize = 32;

/// Selects a stream quota. Administrators have their own, so that other users can't lock them out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    Administrators,
    Others,
}

/// The client that is viewing a live page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Viewer {
    pub(super) audience: Audience,
    /// The user's name, or `None` if the cluster has no users.
    pub(super) user: Option<String>,
}

/// Counts towards a viewer's stream limits until dropped.
pub(super) struct StreamPermit {
    _viewer: Arc<Viewer>,
}

pub(super) struct Survey {
    pub(super) fetched_at: Instant,
    pub(super) report: ClusterReport,
    /// One entry per member, in the same order as in `report`.
    pub(super) nodes: Vec<SurveyEntry>,
    /// The ids of members that are staged for replacement or removal. Only populated while some member is
    /// down.
    pub(super) departing: Vec<String>,
    pub(super) availability: Option<AvailabilityDocument>,
}

pub(super) struct SurveyEntry {
    pub(super) member: MemberStatus,
    /// The report, or why the node could not be queried.
    pub(super) report: Result<NodeReport, String>,
}

/// A node's own report.
pub(super) struct NodeReport {
    pub(super) status: stator_client::NodeReport,
    pub(super) history: HistoryDocument,
    /// `None` if the estimate timed out or the node is too old to provide one.
    pub(super) staleness: Option<StalenessDocument>,
}

pub(super) struct ConsoleState {
    closing: OnceLock<watch::Receiver<()>>,
    streams: Mutex<Vec<Weak<Viewer>>>,
    /// Locked while members are queried, so that concurrent viewers wait and share the result.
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

    /// Sets the shutdown signal. Streams end when its sender is dropped.
    pub(super) fn set_closing(&self, closing: watch::Receiver<()>) {
        // This can't fail, since it is only called once.
        let _ = self.closing.set(closing);
    }

    /// Resolves when the node stops.
    pub(super) async fn closed(&self) {
        let Some(closing) = self.closing.get() else { return std::future::pending().await };
        // Nothing is ever sent here: this resolves when the sender is dropped.
        let _ = closing.clone().changed().await;
    }

    /// Acquires a permit for a new stream, unless a limit has been reached.
    pub(super) fn try_acquire_stream(&self, viewer: Viewer) -> Option<StreamPermit> {
        let mut streams = self.streams.lock();
        streams.retain(|stream| stream.strong_count() > 0);
        let open = || streams.iter().filter_map(Weak::upgrade);
        let audience_streams = open().filter(|other| other.audience == viewer.audience).count();
        let user_streams = open().filter(|other| other.user.is_some() && **other == viewer).count();
        if audience_streams >= MAX_STREAMS || user_streams >= MAX_STREAMS_PER_USER {
            return None;
        }
        let viewer = Arc::new(viewer);
        streams.push(Arc::downgrade(&viewer));
        Some(StreamPermit { _viewer: viewer })
    }

    /// Returns a cached client for the node at an HTTP address, so that connections are reused.
    pub(super) fn client(&self, address: &str) -> Result<Client, InvalidEndpoint> {
        let endpoint = self.tls.peer_endpoint(address)?;
        let mut clients = self.clients.lock();
        // A cached client is stale after a certificate renewal.
        let cached = clients.get(address).filter(|client| *client.endpoint() == endpoint);
        if let Some(client) = cached {
            return Ok(client.clone());
        }
        let client = Client::new(endpoint);
        clients.insert(address.to_owned(), client.clone());
        Ok(client)
    }

    /// Drops cached clients whose addresses no longer belong to a member.
    pub(super) fn retain_clients(&self, is_member: impl Fn(&str) -> bool) {
        let mut clients = self.clients.lock();
        clients.retain(|address, _| is_member(address));
    }
}
