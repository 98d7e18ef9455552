//! Buckets whose values have an application-defined type that merges its own siblings.
//!
//! Stator is always writable: concurrent writes both succeed, and readers see the two values as siblings.
//! Only the application knows how to combine them (section 4.4 of the paper). Once it implements [`Merge`],
//! reads return a single value.

mod expiry;
mod finite;

use std::fmt;
use std::marker::PhantomData;
use std::time::{Instant, SystemTime};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use stator_core::types::Kind;
use stator_db::json::MEDIA_TYPE;

use self::expiry::Current;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::object::{Change, Context, Fetched, NewObject, ObjectName, RequestOptions, Written};
use crate::path::object_path;
use crate::retry::{backoff, jitter};
use crate::ring::RingClient;
use crate::stored_object::Expiry;
use crate::transport::Client;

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
}

/// What an update does with the value's expiry.
#[derive(Clone, Copy)]
enum ExpiryPolicy {
    Keep,
    Reset,
}

impl<T> Bucket<T> {
    /// Sets the quorums and the timeout for each request.
    pub fn with_options(self, options: RequestOptions) -> Self {
        Self { options, ..self }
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
    /// A map, set or sorted set fails with [`TypedError::WrongType`].
    ///
    /// The result gets the bucket's time to live, or none. To keep the value's expiry, use
    /// [`Self::update_keeping_expiry`].
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(&mut T),
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        self.update_in_turn(key.as_ref(), change, ExpiryPolicy::Reset).await
    }

    /// Like [`Self::update`], but keeps the value's expiry; of siblings, the last one. If the value expires
    /// meanwhile, `change` runs again after a fresh read. Uses HTTP even with a client key.
    pub async fn update_keeping_expiry(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(&mut T),
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        self.update_in_turn(key.as_ref(), change, ExpiryPolicy::Keep).await
    }

    async fn update_in_turn(
        &self,
        key: &[u8],
        mut change: impl FnMut(&mut T),
        policy: ExpiryPolicy,
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        let turn =
            self.client.queues().wait((self.name.clone(), Bytes::copy_from_slice(key))).await;
        let deadline = Instant::now() + clamp_duration(self.options.server_timeout());
        let mut retries = 0;
        loop {
            match self.update_once(key, &mut change, policy).await {
                Err(TypedError::Client(error)) if can_retry(&error) && retries < MAX_RETRIES => {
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
        policy: ExpiryPolicy,
    ) -> Result<(T, Written), TypedError>
    where
        T: Merge + Default,
    {
        let name = self.object(key);
        let Current { fetched, expiry } = self.read_current(name, policy).await?;
        if let Some(kind) = stored_collection(&fetched) {
            let (key, kind) = (self.display_name(key), kind.name().to_owned());
            return Err(TypedError::WrongType { key, kind });
        }
        let (values, context, _) = self.decode(key, fetched)?;
        let mut value = merge_all(values).unwrap_or_default();
        change(&mut value);
        let written = self.replace(name, encode(&value)?, expiry, context.as_ref()).await?;
        Ok((value, written))
    }

    async fn read_current(
        &self,
        name: ObjectName<'_>,
        policy: ExpiryPolicy,
    ) -> Result<Current, ClientError> {
        match policy {
            ExpiryPolicy::Keep => {
                let get =
                    |node: Client| async move { node.get_with_expiry(name, &self.options).await };
                self.client.route().execute(get).await
            }
            ExpiryPolicy::Reset => {
                let fetched = self.client.get(name, &self.options).await?;
                Ok(Current { fetched, expiry: Expiry::OfBucket })
            }
        }
    }

    async fn replace(
        &self,
        name: ObjectName<'_>,
        object: NewObject,
        expiry: Expiry,
        context: Option<&Context>,
    ) -> Result<Written, ClientError> {
        if expiry == Expiry::OfBucket {
            return self.client.put(name, object, context, &self.options).await;
        }
        let put = |node: Client| {
            let object = object.clone();
            async move { node.put_with_expiry(name, object, expiry, context, &self.options).await }
        };
        self.client.route().execute(put).await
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

/// The type of the map, set or sorted set that a read has found, alone or among siblings.
fn stored_collection(fetched: &Fetched) -> Option<Kind> {
    let collection = |content_type: Option<&str>, name: &str| {
        let mut kinds = [Kind::Map, Kind::Set, Kind::Sorted].into_iter();
        kinds.find(|kind| content_type == Some(MEDIA_TYPE) && kind.name() == name)
    };
    match fetched {
        Fetched::NotFound { .. } => None,
        Fetched::Object(object) => {
            let (_, name) = object.head.meta.iter().find(|(name, _)| name == "type")?;
            collection(object.head.content_type.as_deref(), name)
        }
        Fetched::Siblings(conflict) => conflict.siblings.iter().find_map(|sibling| {
            collection(sibling.content_type.as_deref(), sibling.meta.get("type")?)
        }),
    }
}

fn merge_all<T: Merge>(mut values: Vec<T>) -> Option<T> {
    match values.len() {
        0 | 1 => values.pop(),
        _ => Some(T::merge(values)),
    }
}

/// Whether retrying with a fresh read may succeed and can't apply the change twice.
fn can_retry(error: &ClientError) -> bool {
    // There are too many siblings, another writer changed a strong key, or the value has expired.
    let must_read = matches!(error, ClientError::Problem(problem)
        if matches!(problem.status, 412 | 429) || problem.slug == "ttl-invalid");
    error.is_retryable() || must_read
}

impl<T> Clone for Bucket<T> {
    fn clone(&self) -> Self {
        let (client, name, options) =
            (self.client.clone(), self.name.clone(), self.options.clone());
        Self { client, name, options, values: PhantomData }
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
        Bucket { client, name, options, values: PhantomData }
    }
}

#[cfg(test)]
mod tests;
