//! What `stator backup` and `stator restore` ask of a node.

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stator_core::protocol::copy::{Copied, CopyAsk, CopyRequest};
use stator_wire::proto;

use crate::error::ClientError;
use crate::lines::key_bytes;
use crate::transport::{Call, Client};

/// What a cluster has beside objects and buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSettings {
    /// The users and the limits of buckets, as a node encodes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<String>,
    /// Only to restore: strong keys get versions above this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions_above: Option<u64>,
}

impl Client {
    /// What a backup has beside objects and buckets.
    pub async fn backup_settings(&self) -> Result<BackupSettings, ClientError> {
        self.document(Call::get("/v1/backup".to_owned())).await
    }

    /// How often each bucket was dropped, if ever. Nodes may still have objects of its earlier generations.
    pub async fn bucket_drops(&self) -> Result<BTreeMap<Bytes, u64>, ClientError> {
        #[derive(Deserialize)]
        struct Document {
            #[serde(default)]
            drops: BTreeMap<String, u64>,
        }
        let Document { drops } = self.document(Call::get("/v1/backup".to_owned())).await?;
        Ok(drops.into_iter().map(|(bucket, drops)| (key_bytes(&bucket), drops)).collect())
    }

    /// Prepares a cluster for what is restored.
    pub async fn set_backup_settings(&self, settings: &BackupSettings) -> Result<(), ClientError> {
        let call = self.administration(Method::PUT, "/v1/backup".to_owned(), &json!(settings))?;
        self.accepted(call).await.map(drop)
    }

    /// Tells the node that a backup is complete, for its metrics and its audit log.
    pub async fn record_backup(&self) -> Result<(), ClientError> {
        let call = Call::write(Method::POST, "/v1/backup/complete".to_owned(), Bytes::new());
        self.accepted(call).await.map(drop)
    }

    /// Asks the node about its own replica of a partition.
    pub async fn copy(&self, asked: &CopyRequest) -> Result<Copied, ClientError> {
        let mut path = format!("/v1/backup/{}?round={}", asked.partition.get(), asked.round.0);
        if let CopyAsk::Objects { leaves, from } = &asked.ask {
            path.push_str("&leaves=");
            let mut leaves = leaves.iter().map(|leaf| leaf.get()).peekable();
            while let Some(first) = leaves.next() {
                let mut last = first;
                while let Some(next) = leaves.next_if_eq(&(last + 1)) {
                    last = next;
                }
                let comma = if leaves.peek().is_some() { "," } else { "" };
                write!(path, "{first}-{last}{comma}").expect("memory can be written to");
            }
            if let Some(from) = from {
                path.push_str("&from=");
                from.iter().for_each(|byte| {
                    write!(path, "{byte:02x}").expect("memory can be written to");
                });
            }
        }
        let call = Call::get(path);
        let effect = call.effect;
        let answer = self.accepted(call).await?;
        proto::decode_copy_response(answer.into_body())
            .map_err(|error| self.not_understood(&error.to_string(), effect))
    }
}
