//! Receipts for the values that a rescue has copied under a new version. They are objects in the cluster, so that the
//! rescue of another node finds them too.

use std::sync::Once;

use bytes::Bytes;
use stator_client::{Client, ClientError, Fetched, NewObject, ObjectName, RequestOptions};
use stator_core::object::ObjectKey;
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::version::Dot;
use stator_db::EarlierCopy;

const BUCKET: &str = "stator.rescued";
/// Written before the copy, in case the command is interrupted after it.
const STARTED: &[u8] = b"started";
const COPIED: &[u8] = b"copied";

/// The key of one version's receipt.
pub(super) struct Receipt(String);

impl Receipt {
    pub(super) fn new(key: &ObjectKey, dot: Dot) -> Self {
        // The object's name may already have the maximum length.
        let object = blake3::hash(key.store_key().as_bytes());
        Self(format!("{object}/{}/{}", dot.actor, dot.counter))
    }

    fn name(&self) -> ObjectName<'_> {
        ObjectName { bucket: BUCKET.as_bytes(), key: self.0.as_bytes() }
    }
}

pub(super) struct Receipts {
    client: Client,
    warning: Once,
}

impl Receipts {
    pub(super) const fn new(client: Client) -> Self {
        Self { client, warning: Once::new() }
    }

    pub(super) async fn read(&self, receipt: &Receipt) -> Result<EarlierCopy, String> {
        let options = options();
        let is_copied =
            match stator_backup::retry(|| self.client.get(receipt.name(), &options)).await {
                Ok(Fetched::NotFound { .. }) => return Ok(EarlierCopy::None),
                Ok(Fetched::Object(object)) => object.value == COPIED,
                Ok(Fetched::Siblings(object)) => {
                    object.siblings.iter().any(|sibling| sibling.value == COPIED)
                }
                Err(error) => self.tolerate_denial(&error).map(|()| false)?,
            };
        Ok(if is_copied { EarlierCopy::Made } else { EarlierCopy::Possible })
    }

    /// Runs `copy`, and records its start and its success.
    pub(super) async fn record<T>(
        &self,
        receipt: &Receipt,
        copy: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        self.write(receipt, STARTED).await?;
        let result = copy.await?;
        self.write(receipt, COPIED).await?;
        Ok(result)
    }

    async fn write(&self, receipt: &Receipt, stage: &'static [u8]) -> Result<(), String> {
        let (object, options) =
            (NewObject { value: Bytes::from_static(stage), ..NewObject::default() }, options());
        let result = stator_backup::retry(|| {
            self.client.put(receipt.name(), object.clone(), None, &options)
        })
        .await;
        result.map(drop).or_else(|error| self.tolerate_denial(&error))
    }

    /// Earlier releases needed no permission for this bucket, so its lack is only a warning.
    fn tolerate_denial(&self, error: &ClientError) -> Result<(), String> {
        if !matches!(error, ClientError::Problem(problem) if problem.status == 403) {
            return Err(format!(
                "its receipt in the bucket {BUCKET} can't be read or written: {error}"
            ));
        }
        self.warning.call_once(|| {
            anstream::eprintln!(
                "warning: you lack the permission `read,write:{BUCKET}` for the rescue's receipts. More values \
                 count as doubtful, and another user's rescue may bring back restored values after their deletion"
            );
        });
        Ok(())
    }
}

/// Majorities of primaries, since a fallback would report a receipt as missing.
fn options() -> RequestOptions {
    let quorum = QuorumOptions {
        pr: Some(Level::Quorum),
        pw: Some(Level::Quorum),
        ..QuorumOptions::default()
    };
    RequestOptions { quorum, timeout: None }
}
