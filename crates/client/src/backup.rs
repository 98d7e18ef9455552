//! The requests used by `stator backup` and `stator restore`.

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stator_core::feature::DataFormat;
use stator_core::object::Hex;
use stator_core::protocol::copy::{Copied, CopyAsk, CopyRequest};
use stator_wire::proto;

use crate::error::ClientError;
use crate::lines::key_bytes;
use crate::transport::{Call, Client};

/// Cluster state other than objects and buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSettings {
    /// Users and bucket limits, in the node's encoding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<String>,
    /// The version that all restored strong keys must exceed. Only set for restores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions_above: Option<u64>,
}

impl Client {
    /// Fetches the cluster state that a backup stores besides objects and buckets.
    pub async fn backup_settings(&self) -> Result<BackupSettings, ClientError> {
        self.fetch_json(Call::get("/v1/backup".to_owned())).await
    }

    /// Fetches how many times each bucket has been dropped, omitting buckets that never were. Nodes may still
    /// hold objects from a bucket's earlier generations.
    pub async fn bucket_drops(&self) -> Result<BTreeMap<Bytes, u64>, ClientError> {
        #[derive(Deserialize)]
        struct Document {
            #[serde(default)]
            drops: BTreeMap<String, u64>,
        }
        let Document { drops } = self.fetch_json(Call::get("/v1/backup".to_owned())).await?;
        Ok(drops.into_iter().map(|(bucket, drops)| (key_bytes(&bucket), drops)).collect())
    }

    /// Fetches those of the Redis databases 0 to 15 that are strong, or `None` if the node is too old to say.
    pub async fn strong_databases(&self) -> Result<Option<Vec<u8>>, ClientError> {
        #[derive(Deserialize)]
        struct Document {
            strong_databases: Option<Vec<u8>>,
        }
        let document: Document = self.fetch_json(Call::get("/v1/backup".to_owned())).await?;
        Ok(document.strong_databases)
    }

    /// Applies a backup's settings in preparation for a restore.
    pub async fn set_backup_settings(&self, settings: &BackupSettings) -> Result<(), ClientError> {
        let call = self.admin_call(Method::PUT, "/v1/backup".to_owned(), &json!(settings))?;
        self.fetch_ok(call).await.map(drop)
    }

    /// Tells the node that a backup is complete, for its metrics and its audit log.
    pub async fn record_backup(&self) -> Result<(), ClientError> {
        let call = Call::write(Method::POST, "/v1/backup/complete".to_owned(), Bytes::new());
        self.fetch_ok(call).await.map(drop)
    }

    /// Queries the node's local replica of a partition.
    pub async fn copy(&self, request: &CopyRequest) -> Result<Copied, ClientError> {
        let mut path = format!("/v1/backup/{}?round={}", request.partition.get(), request.round.0);
        if let CopyAsk::Objects { leaves, from } = &request.ask {
            path.push_str("&leaves=");
            let mut leaves = leaves.iter().map(|leaf| leaf.get()).peekable();
            while let Some(first) = leaves.next() {
                let mut last = first;
                while let Some(next) = leaves.next_if_eq(&(last + 1)) {
                    last = next;
                }
                let comma = if leaves.peek().is_some() { "," } else { "" };
                write!(path, "{first}-{last}{comma}").expect("writing to a String can't fail");
            }
            if let Some(from) = from {
                write!(path, "&from={}", Hex(from)).expect("writing to a String can't fail");
            }
        }
        let mut call = Call::get(path);
        call.headers.insert("stator-data-format", u16::from(DataFormat::CURRENT.0).into());
        let effect = call.effect;
        let response = self.fetch_ok(call).await?;
        proto::decode_copy_response(response.into_body())
            .map_err(|error| self.protocol_error(&error.to_string(), effect))
    }
}
