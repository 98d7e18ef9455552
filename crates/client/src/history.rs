//! A node's activity in the last ten minutes, in steps of a few seconds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::transport::{Call, Client};

/// A node's last ten minutes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = History))]
pub struct HistoryDocument {
    /// The node's name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The length of a step in seconds.
    pub step_seconds: u64,
    /// The steps, oldest first; the last has just ended.
    pub steps: Vec<StepDocument>,
}

/// What a node did in one step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = HistoryStep))]
pub struct StepDocument {
    /// Gets that it coordinated and answered.
    pub gets: u64,
    /// Gets that failed.
    pub gets_failed: u64,
    /// Puts and deletes that it coordinated and that were acknowledged.
    pub puts: u64,
    /// Puts and deletes that were refused.
    pub puts_refused: u64,
    /// Puts and deletes whose outcome is unknown.
    pub puts_indeterminate: u64,
    /// Latencies of gets: the number of gets in each class, by the class's upper end in microseconds.
    /// The classes are those of the metrics.
    #[cfg_attr(feature = "schema", schema(value_type = BTreeMap<String, u64>))]
    pub get_micros: BTreeMap<u64, u64>,
    /// Latencies of puts and deletes, in the same form.
    #[cfg_attr(feature = "schema", schema(value_type = BTreeMap<String, u64>))]
    pub put_micros: BTreeMap<u64, u64>,
    /// States sent to replicas that a read found to be outdated.
    pub read_repairs: u64,
    /// Reads that asked one more replica because another was slow.
    pub hedged: u64,
    /// Hints stored.
    pub hints_stored: u64,
    /// Hints delivered to their owners.
    pub hints_delivered: u64,
    /// Hints in store at the end of the step.
    pub hints_held: u64,
    /// Objects received or sent in exchanges.
    pub exchanged_objects: u64,
}

impl Client {
    /// Fetches this node's activity in the last ten minutes.
    pub async fn history(&self) -> Result<HistoryDocument, ClientError> {
        self.fetch_json(Call::get("/v1/node/history".to_owned())).await
    }
}
