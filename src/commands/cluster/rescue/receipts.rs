//! Stores the receipts for rows that a rescue has copied under new versions. They are objects in the cluster, so that the
//! rescue of another node finds them too. One object lists all receipts of a rescued key.

use std::fmt::Display;
use std::sync::Once;

use serde::{Deserialize, Serialize};
use stator_client::{
    BucketSettings, Client, ClientError, Context, Fetched, NewObject, ObjectName, RequestOptions,
};
use stator_core::identity::ActorId;
use stator_core::object::ObjectKey;
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::time::WallTime;
use stator_core::version::{Dot, VersionVector};
use stator_db::Receipt;

const BUCKET: &str = "stator.rescued";
/// Short enough for a small `max_key_bytes`.
const KEY_LEN: usize = 32;

/// A receipt's stored form. Each pair is an actor and a counter.
#[derive(Serialize, Deserialize)]
struct ReceiptDocument {
    vector: Vec<(u64, u64)>,
    skipped: Vec<(u64, u64)>,
    written_at_millis: u64,
    cluster: Vec<(u64, u64)>,
    is_finished: bool,
    /// An actor, a counter and a time in milliseconds.
    copy: Option<(u64, u64, u64)>,
}

impl From<&Receipt> for ReceiptDocument {
    fn from(receipt: &Receipt) -> Self {
        let pairs = |vector: &VersionVector| {
            vector.entries().iter().map(|(actor, counter)| (actor.get(), *counter)).collect()
        };
        Self {
            vector: pairs(&receipt.vector),
            skipped: receipt.skipped.iter().map(|dot| (dot.actor.get(), dot.counter)).collect(),
            written_at_millis: receipt.written_at.as_millis(),
            cluster: pairs(&receipt.cluster),
            is_finished: receipt.is_finished,
            copy: receipt.copy.map(|(dot, time)| (dot.actor.get(), dot.counter, time.as_millis())),
        }
    }
}

impl From<ReceiptDocument> for Receipt {
    fn from(document: ReceiptDocument) -> Self {
        let entry = |(actor, counter)| (ActorId::new(actor), counter);
        let vector = |pairs: Vec<_>| VersionVector::from_entries(pairs.into_iter().map(entry));
        let dot = |(actor, counter)| Dot { actor: ActorId::new(actor), counter };
        Self {
            vector: vector(document.vector),
            skipped: document.skipped.into_iter().map(dot).collect(),
            written_at: WallTime::from_millis(document.written_at_millis),
            cluster: vector(document.cluster),
            is_finished: document.is_finished,
            copy: document.copy.map(|(actor, counter, millis)| {
                (dot((actor, counter)), WallTime::from_millis(millis))
            }),
        }
    }
}

pub(super) struct Receipts {
    client: Client,
    warning: Once,
}

impl Receipts {
    pub(super) async fn new(client: &Client) -> Result<Self, ClientError> {
        // Quorums count within a region, and the next rescue may run in another. Earlier releases refuse the option.
        let client = if client.regions().await?.len() > 1 {
            Client::new(client.endpoint().clone().with_region_confirms(Level::All))
        } else {
            client.clone()
        };
        Ok(Self { client, warning: Once::new() })
    }

    /// Returns an object's receipts, or `None` without access to them.
    pub(super) async fn read(&self, key: &ObjectKey) -> Result<Option<Vec<Receipt>>, String> {
        Ok(self.fetch(&receipts_key(key)).await?.map(|(receipts, _)| receipts))
    }

    /// Adds a receipt, and returns whether that was allowed.
    pub(super) async fn write(&self, key: &ObjectKey, receipt: &Receipt) -> Result<bool, String> {
        let key = receipts_key(key);
        let Some((mut receipts, context)) = self.fetch(&key).await? else { return Ok(false) };
        receipts.push(receipt.clone());
        let documents: Vec<_> =
            without_outdated(&receipts).iter().map(ReceiptDocument::from).collect();
        let value = serde_json::to_vec(&documents).map_err(unavailable)?.into();
        let (object, options) = (NewObject { value, ..NewObject::default() }, options());
        let put = || self.client.put(name(&key), object.clone(), context.as_ref(), &options);
        let mut result = stator_backup::retry(put).await;
        // Beyond `max_buckets`, only an operator can create a bucket, and only explicitly.
        if matches!(&result, Err(ClientError::Problem(problem)) if problem.slug == "too-many-buckets")
        {
            let settings = BucketSettings::from_iter([("conflicts".into(), "siblings".into())]);
            if self.client.set_bucket(BUCKET.as_bytes(), &settings).await.is_ok() {
                result = stator_backup::retry(put).await;
            }
        }
        result.map(|_| true).or_else(|error| self.tolerate_refusal(&error).map(|()| false))
    }

    async fn fetch(&self, key: &str) -> Result<Option<(Vec<Receipt>, Option<Context>)>, String> {
        let options = options();
        let (values, context) =
            match stator_backup::retry(|| self.client.get(name(key), &options)).await {
                Ok(Fetched::NotFound { context }) => (Vec::new(), context),
                Ok(Fetched::Object(object)) => (vec![object.value], object.head.context),
                Ok(Fetched::Siblings(object)) => {
                    let live = object.siblings.into_iter().filter(|sibling| !sibling.deleted);
                    (live.map(|sibling| sibling.value).collect(), object.context)
                }
                Err(error) => return self.tolerate_refusal(&error).map(|()| None),
            };
        let mut receipts = Vec::new();
        for value in values {
            let documents: Vec<ReceiptDocument> =
                serde_json::from_slice(&value).map_err(unavailable)?;
            receipts.extend(documents.into_iter().map(Receipt::from));
        }
        Ok(Some((without_outdated(&receipts), context)))
    }

    /// Earlier releases needed no receipts, so a missing permission or a small size limit is only a warning.
    fn tolerate_refusal(&self, error: &ClientError) -> Result<(), String> {
        let cause = match error {
            ClientError::Problem(problem) if problem.status == 403 => {
                format!("you lack the permission `read,write:{BUCKET}` for the rescue's receipts")
            }
            ClientError::Problem(problem) if problem.status == 413 => {
                format!("the rescue's receipts exceed a limit: {}", problem.detail)
            }
            _ => return Err(unavailable(error)),
        };
        self.warning.call_once(|| {
            anstream::eprintln!(
                "warning: {cause}. More values count as doubtful, and another rescue may bring back restored \
                 values after their deletion, or skip newer ones"
            );
        });
        Ok(())
    }
}

/// Omits duplicates, and unfinished receipts whose row has a finished one.
fn without_outdated(receipts: &[Receipt]) -> Vec<Receipt> {
    let mut kept = Vec::new();
    for receipt in receipts {
        let finishes_it = |other: &Receipt| {
            other.is_finished && other.vector == receipt.vector && other.skipped == receipt.skipped
        };
        if !kept.contains(receipt) && (receipt.is_finished || !receipts.iter().any(finishes_it)) {
            kept.push(receipt.clone());
        }
    }
    kept
}

fn unavailable(error: impl Display) -> String {
    format!("its receipt in the bucket {BUCKET} can't be read or written: {error}")
}

/// A hash, since the object's name may already have the maximum length.
fn receipts_key(key: &ObjectKey) -> String {
    blake3::hash(key.store_key().as_bytes()).to_hex()[..KEY_LEN].to_owned()
}

fn name(key: &str) -> ObjectName<'_> {
    ObjectName { bucket: BUCKET.as_bytes(), key: key.as_bytes() }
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
