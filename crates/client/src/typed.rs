//! Buckets whose values have an application-defined type that merges its own siblings.
//!
//! Stator is always writable: concurrent writes both succeed, and readers see the two values as siblings.
//! Only the application knows how to combine them (section 4.4 of the paper). Once it implements [`Merge`],
//! reads return a single value.

mod expiry;
mod finite;
mod lossless;
mod metadata;

use std::fmt;
use std::marker::PhantomData;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::expiry::Current;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::object::{
    Change, Context, Fetched, Head, NewObject, Object, ObjectName, RequestOptions, Sibling, Written,
};
use crate::path::object_path;
use crate::retry::{backoff, jitter};
use crate::ring::RingClient;
use crate::stored_object::Expiry;

/// The content type of stored values.
const JSON: &str = "application/json";
/// The maximum number of times that an update is retried with a fresh read, where that is safe.
const MAX_RETRIES: u32 = 5;

/// How to merge concurrent versions of a value.
///
/// Merging should be idempotent and independent of the siblings' order, so that all readers of the same
/// siblings get the same value.
pub trait Merge: Sized {
    /// Merges at least two siblings into one value.
    fn merge(siblings: Vec<Self>) -> Self;
}

/// A bucket whose values are of one type, stored as JSON.
///
/// The paper's shopping cart, for example, merges by union, so that no added item is ever lost:
///
/// ```no_run
/// use std::collections::BTreeSet;
/// use serde::{Deserialize, Serialize};
/// use stator_client::{Bucket, Merge, RingClient, RingOptions};
///
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Cart {
///     items: BTreeSet<String>,
/// }
///
/// impl Merge for Cart {
///     fn merge(siblings: Vec<Self>) -> Self {
///         Self { items: siblings.into_iter().flat_map(|cart| cart.items).collect() }
///     }
/// }
///
/// # async fn shop() -> Result<(), Box<dyn std::error::Error>> {
/// let client = RingClient::new(RingOptions::new("http://127.0.0.1:7411".parse()?));
/// let carts: Bucket<Cart> = client.bucket("carts");
///
/// // On the phone and on the laptop, at the same time, through whichever nodes answer:
/// carts.update("alice", |cart| { cart.items.insert("apples".to_owned()); }).await?;
/// carts.update("alice", |cart| { cart.items.insert("pears".to_owned()); }).await?;
///
/// // Whatever happened in between, both are there.
/// let cart = carts.get("alice").await?.value.unwrap_or_default();
/// assert!(cart.items.contains("apples") && cart.items.contains("pears"));
/// # Ok(())
/// # }
/// ```
///
/// A union can't express removal: an item that one writer removes while another changes the cart comes back,
/// as in Amazon's cart (the paper, 4.4). To support removal, a type must record the removed items.
pub struct Bucket<T> {
    client: RingClient,
    name: Bytes,
    options: RequestOptions,
    allows_loss: bool,
    values: PhantomData<fn() -> T>,
}

/// The result of a typed read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found<T> {
    /// The value merged from all siblings, or `None` if the key has no value.
    pub value: Option<T>,
    /// Pass this to a put to replace all versions that were read.
    pub context: Option<Context>,
    /// The number of versions, including deletions; 0 if there is no object.
    pub versions: usize,
}

/// Why a typed request failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TypedError {
    /// The request failed. For a write, see [`ClientError::outcome`].
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The stored value is not of the bucket's type. Nothing was written.
    #[error("{key} does not hold a value of this type: {cause}")]
    Stored {
        /// The object's bucket and key.
        key: String,
        /// The deserialization error.
        cause: String,
    },
    /// The value can't be serialized as JSON, for example because it contains a NaN. Nothing was written.
    #[error("the value can't be written as JSON: {0}")]
    Value(String),
    /// An update would turn a map, set or sorted set into a plain value. Nothing was written.
    #[error(
        "an update would turn the {kind} {key} into a plain value: use the operations of that type, or \
         replace it with put"
    )]
    WrongType {
        /// The object's bucket and key.
        key: String,
        /// The stored type, such as `map`.
        kind: String,
    },
    /// An update would drop or change stored data that it wasn't asked to change. Nothing was written.
    #[error("an update of {key} would lose data: {cause}")]
    WouldLose {
        /// The object's bucket and key.
        key: String,
        /// What would be lost, and how to proceed.
        cause: String,
    },
}

impl<T> Bucket<T> {
    /// Sets the quorums and the timeout for each request.
    pub fn with_options(self, options: RequestOptions) -> Self {
        Self { options, ..self }
    }

    /// Lets updates drop the stored fields and digits that `T` can't hold.
    #[must_use]
    pub fn allowing_loss(self) -> Self {
        Self { allows_loss: true, ..self }
    }

    /// The underlying client, for access to raw values.
    pub const fn client(&self) -> &RingClient {
        &self.client
    }

    fn object<'a>(&'a self, key: &'a [u8]) -> ObjectName<'a> {
        ObjectName { bucket: &self.name, key }
    }

    fn display_name(&self, key: &[u8]) -> String {
        object_path(&self.name, key).replacen("/v1/kv/", "", 1)
    }
}

impl<T: Serialize + DeserializeOwned> Bucket<T> {
    /// Reads a value and merges its siblings.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Found<T>, TypedError>
    where
        T: Merge,
    {
        let (values, context, versions) = self.read(key.as_ref()).await?;
        Ok(Found { value: merge_all(values), context, versions })
    }

    /// Reads all siblings without merging them. Deletions are omitted.
    pub async fn siblings(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<(Vec<T>, Option<Context>), TypedError> {
        let (values, context, _) = self.read(key.as_ref()).await?;
        Ok((values, context))
    }

    /// Stores a value, replacing the versions covered by `context`. Without a context, nothing is replaced
    /// and the value may become a sibling.
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
        context: Option<&Context>,
    ) -> Result<Written, TypedError> {
        Ok(self
            .client
            .put(self.object(key.as_ref()), encode(value)?, context, &self.options)
            .await?)
    }

    /// Deletes the versions covered by `context`. Without a context, the coordinator reads the object and
    /// deletes the versions it finds.
    pub async fn delete(
        &self,
        key: impl AsRef<[u8]>,
        context: Option<&Context>,
    ) -> Result<Written, TypedError> {
        let name = self.object(key.as_ref());
        Ok(self.client.delete(name, context, &self.options).await?)
    }

    /// Sets when the key's value expires, or clears its expiry with `None`. Returns `false` if the key has no value.
    /// A deleted value never returns. This always uses HTTP.
    pub async fn expire(
        &self,
        key: impl AsRef<[u8]>,
        at: Option<SystemTime>,
    ) -> Result<bool, TypedError> {
        let object = self.client.typed(&self.name, key);
        Ok(object.expire_with(self.options.query(), at).await?)
    }

    /// Like [`Self::get`] for any number of keys, in batches. Returns their values in the same order, or the
    /// first error.
    pub async fn get_many(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Found<T>>, TypedError>
    where
        T: Merge,
    {
        let names: Vec<_> = keys.iter().map(|key| self.object(key.as_ref())).collect();
        let results = self.client.get_many(&names, &self.options).await;
        let found = names.iter().zip(results).map(|(name, fetched)| {
            let (values, context, versions) = self.decode(name.key, fetched?)?;
            Ok(Found { value: merge_all(values), context, versions })
        });
        found.collect()
    }

    /// Like [`Self::put`] for any number of keys, in batches. It isn't atomic: each put has its own result, in
    /// the same order. If a value can't be serialized, nothing is sent.
    pub async fn put_many(
        &self,
        puts: &[(impl AsRef<[u8]>, T, Option<Context>)],
    ) -> Result<Vec<Result<Written, ClientError>>, TypedError> {
        let mut writes = Vec::with_capacity(puts.len());
        for (key, value, context) in puts {
            writes.push((self.object(key.as_ref()), Change::Put(encode(value)?), context.as_ref()));
        }
        Ok(self.client.write_many(&writes, &self.options).await)
    }

    /// Like [`Self::delete`] for any number of keys, in batches. It isn't atomic: each delete has its own
    /// result, in the same order.
    pub async fn delete_many(
        &self,
        deletes: &[(impl AsRef<[u8]>, Option<Context>)],
    ) -> Vec<Result<Written, ClientError>> {
        let mut writes = Vec::with_capacity(deletes.len());
        for (key, context) in deletes {
            writes.push((self.object(key.as_ref()), Change::Delete, context.as_ref()));
        }
        self.client.write_many(&writes, &self.options).await
    }

    /// Performs a read-modify-write: merges the key's siblings, applies `change`, and replaces them with the
    /// result. A missing value starts as `T::default()`. Concurrent writes remain as siblings for the next
    /// read to merge. Within a client and its clones, the updates of one key run one after another.
    ///
    /// A refused update is retried with a fresh read, within the deadline. An
    /// [indeterminate](crate::Outcome::Indeterminate) write is returned as an error instead, because only the
    /// caller knows whether `change` is safe to apply twice.
    ///
    /// A map, set or sorted set fails with [`TypedError::WrongType`], and JSON with a field or digits that `T`
    /// can't hold with [`TypedError::WouldLose`].
    ///
    /// The value keeps its content type, metadata and expiry; of siblings, the latest expiry. If it expires
    /// meanwhile, `change` runs again after a fresh read.
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(&mut T),
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        self.update_in_turn(key.as_ref(), change, None).await
    }

    /// Like [`Self::update`], but the result expires after `ttl`.
    pub async fn update_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        change: impl FnMut(&mut T),
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        self.update_in_turn(key.as_ref(), change, Some(ttl)).await
    }

    async fn update_in_turn(
        &self,
        key: &[u8],
        mut change: impl FnMut(&mut T),
        ttl: Option<Duration>,
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        let turn =
            self.client.queues().wait((self.name.clone(), Bytes::copy_from_slice(key))).await;
        let deadline = Instant::now() + clamp_duration(self.options.server_timeout());
        let mut retries = 0;
        loop {
            match self.update_once(key, &mut change, ttl).await {
                Err(TypedError::Client(error))
                    if can_retry(&error, ttl) && retries < MAX_RETRIES =>
                {
                    let (budget, backoff) = (&self.client.route().budget, jitter(backoff(retries)));
                    let delay = budget.reserve(Instant::now(), backoff, deadline).ok_or(error)?;
                    tokio::time::sleep(delay).await;
                    retries += 1;
                }
                result => return result.inspect(|_| turn.record_success()),
            }
        }
    }

    async fn update_once(
        &self,
        key: &[u8],
        change: &mut impl FnMut(&mut T),
        ttl: Option<Duration>,
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        let name = self.object(key);
        let Current { fetched, expiry } = self.client.get_current(name, &self.options).await?;
        let (stored, context) = live_values(fetched);
        if let Some(kind) = metadata::stored_collection(&stored) {
            let (key, kind) = (self.display_name(key), kind.name().to_owned());
            return Err(TypedError::WrongType { key, kind });
        }
        let values = stored.iter().map(|sibling| self.parse_to_update(key, &sibling.value));
        let mut value = merge_all(values.collect::<Result<_, _>>()?).unwrap_or_default();
        change(&mut value);
        let Some(object) = metadata::inherit(NewObject { ttl, ..encode(&value)? }, &stored) else {
            let cause = "its metadata isn't UTF-8: replace it with put".to_owned();
            return Err(TypedError::WouldLose { key: self.display_name(key), cause });
        };
        let expiry = if ttl.is_some() { Expiry::OfBucket } else { expiry };
        let put =
            self.client.put_with_expiry(name, object, expiry, context.as_ref(), &self.options);
        Ok((value, put.await?))
    }

    fn parse_to_update(&self, key: &[u8], bytes: &[u8]) -> Result<T, TypedError> {
        let value = self.parse(key, bytes)?;
        if !self.allows_loss {
            lossless::check(bytes, &encode(&value)?.value).map_err(|loss| {
                TypedError::WouldLose {
                    key: self.display_name(key),
                    cause: format!("{loss}: extend the Rust type, or use `Bucket::allowing_loss`"),
                }
            })?;
        }
        Ok(value)
    }

    async fn read(&self, key: &[u8]) -> Result<(Vec<T>, Option<Context>, usize), TypedError> {
        self.decode(key, self.client.get(self.object(key), &self.options).await?)
    }

    fn decode(
        &self,
        key: &[u8],
        fetched: Fetched,
    ) -> Result<(Vec<T>, Option<Context>, usize), TypedError> {
        Ok(match fetched {
            Fetched::NotFound { context } => (Vec::new(), context, 0),
            Fetched::Object(object) => {
                (vec![self.parse(key, &object.value)?], object.head.context, 1)
            }
            Fetched::Siblings(conflict) => {
                let versions = conflict.siblings.len();
                let live = conflict.siblings.iter().filter(|sibling| !sibling.deleted);
                let values = live.map(|sibling| self.parse(key, &sibling.value));
                (values.collect::<Result<_, _>>()?, conflict.context, versions)
            }
        })
    }

    fn parse(&self, key: &[u8], bytes: &[u8]) -> Result<T, TypedError> {
        serde_json::from_slice(bytes).map_err(|error| TypedError::Stored {
            key: self.display_name(key),
            cause: error.to_string(),
        })
    }
}

fn encode(value: &impl Serialize) -> Result<NewObject, TypedError> {
    let invalid = |error: serde_json::Error| TypedError::Value(error.to_string());
    let json = serde_json::to_vec(value).map_err(invalid)?;
    if json.windows(4).any(|window| window == b"null") {
        finite::check(value).map_err(invalid)?;
    }
    Ok(NewObject {
        value: json.into(),
        content_type: Some(JSON.to_owned()),
        ..NewObject::default()
    })
}

/// The values that a read has found, and their context.
fn live_values(fetched: Fetched) -> (Vec<Sibling>, Option<Context>) {
    match fetched {
        Fetched::NotFound { context } => (Vec::new(), context),
        Fetched::Object(Object { value, head }) => {
            let Head { context, content_type, etag, written_at, meta, .. } = head;
            let meta = meta.into_iter().collect();
            (vec![Sibling { value, content_type, etag, written_at, deleted: false, meta }], context)
        }
        Fetched::Siblings(mut conflict) => {
            conflict.siblings.retain(|sibling| !sibling.deleted);
            (conflict.siblings, conflict.context)
        }
    }
}

fn merge_all<T: Merge>(mut values: Vec<T>) -> Option<T> {
    match values.len() {
        0 | 1 => values.pop(),
        _ => Some(T::merge(values)),
    }
}

/// Whether retrying with a fresh read may succeed and can't apply the change twice.
fn can_retry(error: &ClientError, ttl: Option<Duration>) -> bool {
    // There are too many siblings, another writer changed a strong key, or the value has expired.
    let must_read = matches!(error, ClientError::Problem(problem)
        if matches!(problem.status, 412 | 429) || (problem.slug == "ttl-invalid" && ttl.is_none()));
    error.is_retryable() || must_read
}

impl<T> Clone for Bucket<T> {
    fn clone(&self) -> Self {
        let (client, name, options) =
            (self.client.clone(), self.name.clone(), self.options.clone());
        Self { client, name, options, allows_loss: self.allows_loss, values: PhantomData }
    }
}

impl<T> fmt::Debug for Bucket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bucket({}, {:?})", self.name.escape_ascii(), self.client)
    }
}

impl RingClient {
    /// Returns a handle to a bucket whose values have type `T`.
    pub fn bucket<T>(&self, name: impl Into<Bytes>) -> Bucket<T> {
        let (client, name, options) = (self.clone(), name.into(), RequestOptions::default());
        Bucket { client, name, options, allows_loss: false, values: PhantomData }
    }
}

#[cfg(test)]
mod tests;
