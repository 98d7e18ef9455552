//! A bucket's properties: `n`, quorums, how conflicts are resolved, and others.
//!
//! The client passes them on unchecked. Only the server knows which properties exist and which values
//! they may have, so an older client can set the properties of a newer server.

use std::time::Duration;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::ClientError;
use crate::path::{Query, bucket_path};
use crate::transport::{Call, Client};

/// How long a list of all buckets may take.
const LISTING: Duration = Duration::from_secs(10);

/// Longer than a node waits for the other members.
const AGREEMENT: Duration = Duration::from_secs(15);

/// All properties of a bucket, by name.
pub type BucketDocument = Map<String, Value>;

/// All buckets of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BucketList {
    /// The properties of each.
    pub buckets: Vec<BucketDocument>,
    /// Whether every member was asked. If not, buckets may be missing.
    pub complete: bool,
    /// Names of the members that could not be asked.
    pub not_asked: Vec<String>,
}

/// Properties to set, by name; all others stay as they are.
pub type BucketSettings = Map<String, Value>;

impl Client {
    /// All buckets: those that objects were written to, and those whose properties were set.
    pub async fn buckets(&self) -> Result<BucketList, ClientError> {
        // The server waits for members that do not answer.
        self.document(Call::get("/v1/buckets".to_owned()).within(LISTING)).await
    }

    /// The properties of a bucket.
    pub async fn bucket(&self, bucket: &[u8]) -> Result<BucketDocument, ClientError> {
        self.document(Call::get(bucket_path(bucket))).await
    }

    /// Deletes a bucket with all its objects and its properties, for good. Its name can be used again.
    pub async fn drop_bucket(&self, bucket: &[u8]) -> Result<(), ClientError> {
        let path = Query::default().with_bytes("confirm", Some(bucket)).after(&bucket_path(bucket));
        self.accepted(self.administration(Method::DELETE, path, &Value::Null)?.within(AGREEMENT))
            .await
            .map(drop)
    }

    /// Makes one of the Redis databases 0 to 15 strong. It must be empty, and all members must be up.
    pub async fn make_strong(&self, database: u8) -> Result<(), ClientError> {
        let path = format!("/v1/cluster/make-strong?database={database}");
        self.accepted(self.administration(Method::POST, path, &Value::Null)?.within(AGREEMENT))
            .await
            .map(drop)
    }

    /// Creates a bucket or changes its properties. Returns the resulting properties if the server
    /// reports them.
    pub async fn set_bucket(
        &self,
        bucket: &[u8],
        settings: &BucketSettings,
    ) -> Result<Option<BucketDocument>, ClientError> {
        let body = Value::Object(settings.clone());
        let call = self.administration(Method::PUT, bucket_path(bucket), &body)?;
        let answer = self.accepted(call).await?;
        Ok(serde_json::from_slice(answer.body()).ok())
    }
}
