//! Each node's estimate of read staleness for the writes that it coordinates.

use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::transport::{Call, Client};

/// How stale reads may be, as one node estimates it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StalenessDocument {
    /// The name of the node that made the estimates.
    pub node: String,
    /// Its id.
    #[serde(default)]
    pub id: String,
    /// The number of puts that were measured; the newest have the most weight.
    #[serde(default)]
    pub watched_puts: u32,
    /// How long the node's own copies took to reach the disk; null before the first put was
    /// measured.
    #[serde(default)]
    pub own_sync: Option<SpreadDocument>,
    /// Delays of these puts, by replica.
    #[serde(default)]
    pub replicas: Vec<ReplicaDelaysDocument>,
    /// The estimates, by quorum setting; empty until a put has been measured to its end.
    #[serde(default)]
    pub estimates: Vec<EstimateDocument>,
}

/// Delays of writes to one replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = ReplicaDelays))]
pub struct ReplicaDelaysDocument {
    /// The replica's name.
    pub node: String,
    /// The round trip.
    pub trip: SpreadDocument,
    /// From the arrival of a state at the replica until it was on disk.
    pub sync: SpreadDocument,
}

/// Quantiles of a delay, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Spread))]
pub struct SpreadDocument {
    /// The median.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The 99.9th percentile.
    pub p999_ms: f64,
}

/// The estimate for one quorum setting.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = StalenessEstimate))]
pub struct EstimateDocument {
    /// The number of replicas.
    pub n: u8,
    /// Replicas that a read asks.
    pub r: u8,
    /// Replicas that a write waits for.
    pub w: u8,
    /// Replicas that must have the write on disk.
    pub dw: u8,
    /// The probability that a read is stale, by the time since the write was acknowledged.
    pub stale: Vec<StaleDocument>,
    /// Time after its acknowledgement until 99 % of reads see a write.
    pub seen_by_99_percent_ms: f64,
    /// The same for 99.9 %.
    pub seen_by_999_per_mille_ms: f64,
}

/// The probability of a stale read at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Stale))]
pub struct StaleDocument {
    /// Time since the write was acknowledged.
    pub after_ms: f64,
    /// From 0 to 1.
    pub probability: f64,
}

/// The quorum setting to estimate. Unset fields take their defaults.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StalenessQuery {
    /// The number of replicas.
    pub n: Option<u8>,
    /// The number of replicas that a read queries.
    pub r: Option<u8>,
    /// The number of replicas that a write waits for.
    pub w: Option<u8>,
    /// The number of replicas that must have the write on disk.
    pub dw: Option<u8>,
    /// Delays between the write's acknowledgement and the read, in milliseconds. Defaults apply if empty.
    pub after_ms: Vec<f64>,
}

impl StalenessQuery {
    fn path(&self) -> String {
        let settings = [("n", self.n), ("r", self.r), ("w", self.w), ("dw", self.dw)];
        let params =
            settings.iter().filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)));
        let mut params: Vec<String> = params.collect();
        if !self.after_ms.is_empty() {
            let times: Vec<String> = self.after_ms.iter().map(f64::to_string).collect();
            params.push(format!("after_ms={}", times.join(",")));
        }
        let query = params.join("&");
        let path = "/v1/cluster/staleness".to_owned();
        if query.is_empty() { path } else { format!("{path}?{query}") }
    }
}

impl EstimateDocument {
    /// Combines several nodes' estimates for each quorum setting. Probabilities are averaged, since a write
    /// is equally likely to go through any node. For visibility delays, the maximum is used.
    pub fn together<'a>(documents: impl IntoIterator<Item = &'a StalenessDocument>) -> Vec<Self> {
        let mut sums: Vec<(Self, u32)> = Vec::new();
        for estimate in documents.into_iter().flat_map(|document| &document.estimates) {
            match sums.iter_mut().find(|(sum, _)| sum.setting() == estimate.setting()) {
                Some((sum, count)) => {
                    sum.add(estimate);
                    *count += 1;
                }
                None => sums.push((estimate.clone(), 1)),
            }
        }
        let means = sums.into_iter().map(|(mut sum, count)| {
            for step in &mut sum.stale {
                step.probability /= f64::from(count);
            }
            sum
        });
        means.collect()
    }

    const fn setting(&self) -> [u8; 4] {
        [self.n, self.r, self.w, self.dw]
    }

    fn add(&mut self, other: &Self) {
        for (sum, step) in self.stale.iter_mut().zip(&other.stale) {
            sum.probability += step.probability;
        }
        self.seen_by_99_percent_ms = self.seen_by_99_percent_ms.max(other.seen_by_99_percent_ms);
        self.seen_by_999_per_mille_ms =
            self.seen_by_999_per_mille_ms.max(other.seen_by_999_per_mille_ms);
    }
}

impl Client {
    /// Estimates read staleness for the writes that this node coordinates.
    pub async fn staleness(
        &self,
        query: &StalenessQuery,
    ) -> Result<StalenessDocument, ClientError> {
        self.fetch_json(Call::get(query.path())).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(w: u8, probability: f64, millis: f64) -> StalenessDocument {
        let stale = vec![StaleDocument { after_ms: 0.0, probability }];
        let estimate = EstimateDocument {
            n: 3,
            r: 1,
            w,
            dw: w,
            stale,
            seen_by_999_per_mille_ms: millis,
            ..EstimateDocument::default()
        };
        StalenessDocument { estimates: vec![estimate], ..StalenessDocument::default() }
    }

    #[test]
    fn estimates_are_combined_by_setting() {
        let empty = StalenessDocument::default();
        let documents =
            [document(1, 0.2, 9.0), empty, document(2, 0.1, 1.0), document(1, 0.4, 7.0)];
        let combined = EstimateDocument::together(&documents);
        let rows: Vec<_> = combined
            .iter()
            .map(|estimate| {
                (estimate.w, estimate.stale[0].probability, estimate.seen_by_999_per_mille_ms)
            })
            .collect();
        assert_eq!(rows.len(), 2);
        assert!((rows[0].1 - 0.3).abs() < 1e-9, "{rows:?}");
        assert_eq!((rows[0].0, rows[0].2, rows[1]), (1, 9.0, (2, 0.1, 1.0)));
    }

    #[test]
    fn query_omits_unset_fields() {
        assert_eq!(StalenessQuery::default().path(), "/v1/cluster/staleness");
        let after_ms = vec![0.0, 2.5];
        let query =
            StalenessQuery { n: Some(5), dw: Some(0), after_ms, ..StalenessQuery::default() };
        assert_eq!(query.path(), "/v1/cluster/staleness?n=5&dw=0&after_ms=0,2.5");
    }
}
