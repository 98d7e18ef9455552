//! Bucket properties, such as `n`, quorums and the conflict rule.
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

/// The timeout for listing all buckets.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for requests that need the members' agreement. Exceeds the time that the node itself waits for
/// them.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(15);

/// All properties of a bucket, by name.
pub type BucketDocument = Map<String, Value>;

/// All buckets of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BucketList {
    /// Each bucket's properties.
    pub buckets: Vec<BucketDocument>,
    /// Whether every member responded. If not, buckets may be missing.
    pub complete: bool,
    /// The names of the members that could not be queried.
    pub not_asked: Vec<String>,
}

/// Properties to set, by name; all others stay as they are.
pub type BucketSettings = Map<String, Value>;

impl Client {
    /// Lists all buckets that have been written to or configured.
    pub async fn buckets(&self) -> Result<BucketList, ClientError> {
        // Allow extra time, because the server waits for unresponsive members.
        self.fetch_json(Call::get("/v1/buckets".to_owned()).with_timeout(LIST_TIMEOUT)).await
    }

    /// Fetches a bucket's properties.
    pub async fn bucket(&self, bucket: &[u8]) -> Result<BucketDocument, ClientError> {
        self.fetch_json(Call::get(bucket_path(bucket))).await
    }

    /// Permanently deletes a bucket with its objects and properties. The name can be reused.
    pub async fn drop_bucket(&self, bucket: &[u8]) -> Result<(), ClientError> {
        let path =
            Query::default().with_bytes("confirm", Some(bucket)).append_to(&bucket_path(bucket));
        self.fetch_ok(
            self.admin_call(Method::DELETE, path, &Value::Null)?.with_timeout(AGREEMENT_TIMEOUT),
        )
        .await
        .map(drop)
    }

    /// Makes one of the Redis databases 0 to 15 strong. It must be empty, and all members must be up.
    pub async fn make_strong(&self, database: u8) -> Result<(), ClientError> {
        let path = format!("/v1/cluster/make-strong?database={database}");
        self.fetch_ok(
            self.admin_call(Method::POST, path, &Value::Null)?.with_timeout(AGREEMENT_TIMEOUT),
        )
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
        let call = self.admin_call(Method::PUT, bucket_path(bucket), &body)?;
        let response = self.fetch_ok(call).await?;
        Ok(serde_json::from_slice(response.body()).ok())
    }
}
