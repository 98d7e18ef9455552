//! Native connections: all workers of a thread share one client, which knows the ring, and its links to
//! nodes. Each worker has one request in progress at a time.

use std::sync::Arc;

use bytes::Bytes;
use stator_client::{
    ClientError, Context, Fetched, NewObject, ObjectName, RequestOptions, RingClient,
};

use super::{AGAIN, NOT_FOUND, Objects, WithContexts};
use crate::keys;
use crate::ledger::Ledger;
use crate::tally::ErrorKind;

/// Sends one request at a time through a client.
pub(crate) struct NativeProtocol {
    client: RingClient,
    objects: Objects,
    name: String,
}

impl NativeProtocol {
    /// A worker's connection, through the client of its thread.
    pub(crate) fn new(client: RingClient, objects: Objects) -> Self {
        Self { client, objects, name: String::new() }
    }

    fn object(&self) -> ObjectName<'_> {
        ObjectName { bucket: self.objects.bucket.as_bytes(), key: self.name.as_bytes() }
    }
}

impl WithContexts for NativeProtocol {
    fn ledger(&self) -> Option<Arc<Ledger>> {
        self.objects.ledger.clone()
    }

    async fn read(&mut self, key: u32, _: bool) -> Result<Option<Context>, ErrorKind> {
        keys::name(&self.objects.prefix, key, &mut self.name);
        match self.client.get(self.object(), &RequestOptions::default()).await {
            Ok(Fetched::Object(object)) => Ok(object.head.context),
            Ok(Fetched::Siblings(siblings)) => Ok(siblings.context),
            Ok(Fetched::NotFound { .. }) => Err(NOT_FOUND.into()),
            Err(error) => Err(failed("get", &error).await),
        }
    }

    async fn put(
        &mut self,
        key: u32,
        value: &Bytes,
        seen: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind> {
        keys::name(&self.objects.prefix, key, &mut self.name);
        let object = NewObject { value: value.clone(), ..NewObject::default() };
        match self.client.put(self.object(), object, seen, &RequestOptions::default()).await {
            Ok(written) => Ok(written.context),
            Err(error) => Err(failed("put", &error).await),
        }
    }
}

/// Names the error, after a pause that keeps unreachable nodes from being asked without end.
async fn failed(what: &str, error: &ClientError) -> ErrorKind {
    tokio::time::sleep(AGAIN).await;
    format!("{what}: {error}").into()
}
