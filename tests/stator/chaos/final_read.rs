//! After healing, reads every key from all its replicas, retrying until they respond.

use std::time::Duration;

use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_sim::client::{Action, PlannedCall};
use tokio::time::{Instant, sleep};

use super::NODES;
use super::record::Phase;
use super::round::Round;
use super::worker::get;
use crate::harness::TEST_TIMEOUT;

/// The client id under which the final reads are recorded.
const FINAL_READER: usize = usize::MAX;

/// Reads every key of a round.
pub(super) async fn read_all(round: &Round) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    for key in 0..round.layout.keys.len() {
        read(round, key, deadline).await;
    }
}

async fn read(round: &Round, key: usize, deadline: Instant) {
    let all = Some(Level::All);
    let strict = Some(QuorumMode::Strict);
    let quorum = QuorumSettings { r: all, pr: all, mode: strict, ..QuorumSettings::default() };
    for attempt in 0.. {
        let (node, timeout) = ((key + attempt) % NODES, Duration::from_secs(10));
        let intent = PlannedCall { key, node, action: Action::Get, quorum, timeout };
        match get(round, FINAL_READER, &intent, Phase::Final).await {
            Ok(_) => return,
            Err(call) if Instant::now() >= deadline => {
                round.recorder().on_unreadable(call);
                return;
            }
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}
