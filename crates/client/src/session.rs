//! Sessions, which provide read-your-writes and monotonic reads.
//!
//! A session keeps the context of each object that it has read or written. A get sends that context, and the
//! node returns either a state that includes every version it covers, or an error (the paper, 5 and 4.4). A
//! put sends the context too, so that the session's writes replace each other instead of becoming siblings.
//!
//! Over HTTP, nodes don't check the context. So without a client key, a session uses strict quorums, with which a
//! read meets every acknowledged write.
//!
//! A client with a key has two limits. Only the quorums apply while it falls back to HTTP. And a write that only
//! fallbacks accepted may be missed after all primaries have recovered, until the fallbacks hand it off to them.

use std::collections::HashMap;

use stator_core::object::BucketName;
use stator_core::quorum::QuorumMode;

use crate::error::ClientError;
use crate::object::{Context, Fetched, NewObject, ObjectName, RequestOptions, Written};
use crate::ring::RingClient;

/// A client session, which tracks the context of every object that it has read or written.
#[derive(Clone, Debug)]
pub struct Session {
    client: RingClient,
    seen: HashMap<Name, Context>,
}

type Name = (Vec<u8>, Vec<u8>);

fn owned_name(name: ObjectName<'_>) -> Name {
    (name.bucket.to_vec(), name.key.to_vec())
}

impl Session {
    /// Reads a state at least as new as any that this session has seen, or fails.
    pub async fn get(
        &mut self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Fetched, ClientError> {
        let options = self.options(name, options);
        let seen = self.seen.get(&owned_name(name));
        let fetched = self.client.get_at_least(name, &options, seen).await?;
        let context = match &fetched {
            Fetched::Object(object) => object.head.context.as_ref(),
            Fetched::Siblings(siblings) => siblings.context.as_ref(),
            Fetched::NotFound { context } => context.as_ref(),
        };
        self.record(name, context);
        Ok(fetched)
    }

    /// Stores an object, replacing the versions that this session has seen.
    pub async fn put(
        &mut self,
        name: ObjectName<'_>,
        object: NewObject,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        let options = self.options(name, options);
        let written = self.client.put(name, object, self.context(name), &options).await?;
        self.record(name, written.context.as_ref());
        Ok(written)
    }

    /// Deletes the versions that this session has seen. If it hasn't seen the object, the coordinator reads
    /// it and deletes the versions it finds.
    pub async fn delete(
        &mut self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        let options = self.options(name, options);
        let written = self.client.delete(name, self.context(name), &options).await?;
        self.record(name, written.context.as_ref());
        Ok(written)
    }

    /// This session's latest context for an object.
    pub fn context(&self, name: ObjectName<'_>) -> Option<&Context> {
        self.seen.get(&owned_name(name))
    }

    /// Forgets an object: the next read may return any state.
    pub fn forget(&mut self, name: ObjectName<'_>) {
        self.seen.remove(&owned_name(name));
    }

    fn options(&self, name: ObjectName<'_>, requested: &RequestOptions) -> RequestOptions {
        let mut options = requested.clone();
        // Strong keys always use a majority, and refuse other quorums.
        if !self.client.has_client_key() && !BucketName::is_strong_name(name.bucket) {
            options.quorum.mode.get_or_insert(QuorumMode::Strict);
        }
        options
    }

    fn record(&mut self, name: ObjectName<'_>, context: Option<&Context>) {
        if let Some(context) = context {
            self.seen.insert(owned_name(name), context.clone());
        }
    }
}

impl RingClient {
    /// Starts a read-your-writes session.
    pub fn session(&self) -> Session {
        Session { client: self.clone(), seen: HashMap::new() }
    }
}
