//! The native protocol. All workers of a thread share one ring-aware client and its connections. Each worker
//! has one request in flight at a time.

use bytes::Bytes;
use stator_client::{
    ClientError, Context, Fetched, NewObject, ObjectName, RequestOptions, RingClient,
};

use super::{CausalProtocol, Keyspace, NOT_FOUND, RECONNECT_DELAY};
use crate::keys;
use crate::tally::ErrorKind;

/// Sends one request at a time through a client.
pub(crate) struct NativeProtocol {
    client: RingClient,
    keyspace: Keyspace,
    name: String,
}

impl NativeProtocol {
    /// Wraps the thread's shared client for use by one worker.
    pub(crate) fn new(client: RingClient, keyspace: Keyspace) -> Self {
        Self { client, keyspace, name: String::new() }
    }

    fn object(&self) -> ObjectName<'_> {
        ObjectName { bucket: self.keyspace.bucket.as_bytes(), key: self.name.as_bytes() }
    }
}

impl CausalProtocol for NativeProtocol {
    async fn read(&mut self, key: u32, _: bool) -> Result<Option<Context>, ErrorKind> {
        keys::write_name(&self.keyspace.prefix, key, &mut self.name);
        match self.client.get(self.object(), &RequestOptions::default()).await {
            Ok(Fetched::Object(object)) => Ok(object.head.context),
            Ok(Fetched::Siblings(siblings)) => Ok(siblings.context),
            Ok(Fetched::NotFound { .. }) => Err(NOT_FOUND.into()),
            Err(error) => Err(back_off("get", &error).await),
        }
    }

    async fn put(
        &mut self,
        key: u32,
        value: &Bytes,
        context: Option<&Context>,
    ) -> Result<Option<Context>, ErrorKind> {
        keys::write_name(&self.keyspace.prefix, key, &mut self.name);
        let object = NewObject { value: value.clone(), ..NewObject::default() };
        match self.client.put(self.object(), object, context, &RequestOptions::default()).await {
            Ok(written) => Ok(written.context),
            Err(error) => Err(back_off("put", &error).await),
        }
    }
}

/// Sleeps, then returns a description of the error. The delay avoids retrying unreachable nodes in a tight
/// loop.
async fn back_off(operation: &str, error: &ClientError) -> ErrorKind {
    tokio::time::sleep(RECONNECT_DELAY).await;
    format!("{operation}: {error}").into()
}
