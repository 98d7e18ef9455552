//! A native client's connection. Calls execute concurrently, and each response is sent as soon as it is
//! ready.

mod reader;
mod writer;

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use stator_core::protocol::request::RequestError;
use stator_core::ring::RingVersion;
use stator_node::ClientConnection;
use stator_wire::client::{
    CLIENT_PROTOCOL_WITH_USERS, CallError, CallRequest, MAX_CALLS, NodeResponse,
};
use stator_wire::proto::{self, CallDecodeError};
use stator_wire::transport::Sealer;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use self::reader::{IncomingFrame, Reader};
use self::writer::{Outgoing, Writer};
use super::NativeConfig;
use super::api_state::{ApiState, SharedApi};
use super::call::Call;
use crate::access::{ConnectionSlot, GuardedBackend};
use crate::backend::Backend;
use crate::input::{Input, TrackedSocket};
use crate::listener::{self, ConnectionLimits};

/// Serves native clients until `shutdown` resolves, then lets in-flight calls finish.
pub async fn serve(
    clients: mpsc::Receiver<ClientConnection>,
    backend: impl Backend,
    config: NativeConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let (limits, shutdown) = (ConnectionLimits::default(), Box::pin(shutdown));
    serve_with_limits(limits, clients, Arc::new(backend), config, shutdown).await
}

/// Like [`serve`], but with custom limits. Boxed and non-generic, so that it is compiled once here rather
/// than in every calling crate.
pub fn serve_with_limits(
    limits: ConnectionLimits,
    mut clients: mpsc::Receiver<ClientConnection>,
    backend: Arc<dyn Backend>,
    config: NativeConfig,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let api = ApiState::new(backend, config, limits);
        let mut connections = JoinSet::new();
        let (closing_tx, closing) = watch::channel(());
        let mut shutdown = std::pin::pin!(shutdown);
        loop {
            let client = tokio::select! {
                biased;
                () = &mut shutdown => break,
                Some(_) = connections.join_next() => continue,
                client = clients.recv() => client,
            };
            let Some(client) = client else { break };
            let slot =
                ConnectionSlot::new(&client.stream, connections.len(), limits.max_connections, 0);
            let (api, closing) = (Arc::clone(&api), closing.clone());
            let runtime = api.backend.runtime();
            let task = async move {
                let (name, from) = (client.name.clone(), client.remote_addr);
                let result = match slot.filter(|slot| !slot.is_spare()) {
                    Some(slot) => serve_connection(client, slot, api, closing).await,
                    None => {
                        reject(client, &api, "the node has reached its limit of connections").await
                    }
                };
                if let Err(error) = result {
                    tracing::debug!(client = %name, %from, %error, "a native client's connection ended early");
                }
            };
            match runtime {
                None => drop(connections.spawn(task)),
                Some(runtime) => drop(connections.spawn_on(task, &runtime)),
            }
        }
        // Tell queued clients that no call was accepted, so that they try another node.
        clients.close();
        while let Ok(client) = clients.try_recv() {
            let api = Arc::clone(&api);
            connections.spawn(async move {
                let _ = reject(client, &api, "the node is shutting down").await;
            });
        }
        drop((clients, closing_tx));
        listener::drain(connections, limits).await;
        Ok(())
    })
}

/// Closes a connection without accepting any call.
async fn reject(client: ClientConnection, api: &SharedApi, reason: &str) -> io::Result<()> {
    let (_, write) = TcpStream::from_std(client.stream)?.into_split();
    let text = format!("{reason}: ask another node");
    close(write, client.transport.sealer, api, text).await
}

async fn close(
    write: OwnedWriteHalf,
    sealer: Sealer,
    api: &SharedApi,
    text: String,
) -> io::Result<()> {
    let (responses, receiver) = mpsc::channel(1);
    let _ = responses.try_send(Outgoing::closing(api.ring(), 0, text));
    drop(responses);
    Writer::new(write, sealer, api.limits.head_timeout, &api.memory).run(receiver).await
}

async fn serve_connection(
    client: ClientConnection,
    slot: ConnectionSlot,
    api: SharedApi,
    closing: watch::Receiver<()>,
) -> io::Result<()> {
    let (read, write) = TcpStream::from_std(client.stream)?.into_split();
    let read = TrackedSocket::new(read, Input::since(&api.config.freezes, client.welcomed_at));
    let (responses, receiver) = mpsc::channel(MAX_CALLS + 1);
    let frame_writer =
        Writer::new(write, client.transport.sealer, api.limits.head_timeout, &api.memory);
    let mut writer = tokio::spawn(frame_writer.run(receiver));
    let reader =
        Reader::new(read, client.transport.opener, client.raw, client.plaintext, &api, closing);
    let access = api.config.access.clone();
    let (caller, client_ip) =
        (access.native_caller(), Some(client.remote_addr.ip().to_canonical()));
    let node = GuardedBackend::new(
        Arc::clone(&api.backend),
        access,
        api.config.without_users,
        caller,
        client_ip,
    );
    let connection = Connection {
        api,
        node: Arc::new(node),
        slot,
        supports_users: client.protocol >= CLIENT_PROTOCOL_WITH_USERS,
        responses,
        call_permits: Arc::new(Semaphore::new(MAX_CALLS)),
    };
    let result = tokio::select! {
        // The client has stopped reading, so its remaining calls are dropped.
        result = &mut writer => return result.map_err(io::Error::other)?,
        result = connection.run(reader) => result,
    };
    // All responses are queued or abandoned. The writer exits once it has sent them.
    writer.await.map_err(io::Error::other)??;
    result
}

/// The reason sent when a connection is closed without an error.
const CLOSE_REASON: &str =
    "the node is stopping, or the connection was idle too long: connect again";

struct Connection {
    api: SharedApi,
    /// The node, with this client's permissions.
    node: Arc<GuardedBackend>,
    slot: ConnectionSlot,
    /// Whether the client's protocol version has `Denied` errors.
    supports_users: bool,
    responses: mpsc::Sender<Outgoing>,
    call_permits: Arc<Semaphore>,
}

impl Connection {
    /// Reads calls until the client disconnects, times out, or sends an invalid frame. Then waits for
    /// in-flight calls, and sends the close reason and the id of the last call read.
    async fn run(self, mut reader: Reader) -> io::Result<()> {
        let (mut calls, mut last_id) = (JoinSet::new(), 0);
        let result = loop {
            while calls.try_join_next().is_some() {}
            // Backpressure: stop reading at the in-flight limit.
            let Ok(permit) = Arc::clone(&self.call_permits).acquire_owned().await else {
                break Ok(());
            };
            let IncomingFrame { frame, arrival, reservation } = match reader.next().await {
                Ok(Some(incoming)) => incoming,
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            };
            let call = match proto::decode_call(frame) {
                Ok(call) => call,
                Err(CallDecodeError { id: Some(id), error }) => {
                    last_id = id.max(last_id);
                    let error = CallError::Unsupported { text: error.to_string() };
                    self.send(Outgoing::new(self.response(id, Err(error)))).await;
                    continue;
                }
                Err(CallDecodeError { id: None, error }) => {
                    break Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        invalid_call_message(&error),
                    ));
                }
            };
            if !matches!(call.request, CallRequest::SignIn { .. }) && !self.slot.claim(&self.node) {
                break Err(io::Error::other(
                    "this user has too many connections to the node: ask another node",
                ));
            }
            last_id = call.id.max(last_id);
            let (api, responses) = (Arc::clone(&self.api), self.responses.clone());
            let call = Call::new(api, Arc::clone(&self.node), call, arrival);
            let supports_users = self.supports_users;
            calls.spawn(async move {
                let (id, ring, outcome) = call.execute().await;
                drop(reservation);
                let (outcome, workspace) = outcome;
                let outcome =
                    if supports_users { outcome } else { outcome.map_err(for_old_clients) };
                let response = NodeResponse { id, ring, outcome };
                let _ = responses
                    .send(Outgoing { response, _workspace: workspace, _permit: Some(permit) })
                    .await;
            });
        };
        while calls.join_next().await.is_some() {}
        let reason =
            result.as_ref().err().map_or_else(|| CLOSE_REASON.to_owned(), ToString::to_string);
        self.send(Outgoing::closing(self.api.ring(), last_id, reason)).await;
        result
    }

    fn response(
        &self,
        id: u64,
        outcome: Result<stator_wire::client::CallResponse, CallError>,
    ) -> NodeResponse {
        let ring: RingVersion = self.api.ring();
        NodeResponse { id, ring, outcome }
    }

    async fn send(&self, outgoing: Outgoing) {
        let _ = self.responses.send(outgoing).await;
    }
}

/// Converts `Denied`, which version 0.1.0 clients don't understand, into an error whose text they will
/// display.
fn for_old_clients(error: CallError) -> CallError {
    match error {
        CallError::Denied { text, .. } => RequestError::Damaged(text).into(),
        other => other,
    }
}

fn invalid_call_message(error: &impl std::fmt::Display) -> String {
    format!(
        "this is not a client call ({error}): with a client key, you can get, put and delete \
         objects and ask for buckets and the ring, but not send messages between nodes"
    )
}
