//! One client's connection: calls are read, carried out at the same time, and answered as soon as
//! each answer is ready.

mod reading;
mod writing;

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use stator_core::protocol::request::RequestError;
use stator_core::ring::RingVersion;
use stator_node::ClientConnection;
use stator_wire::client::{CLIENT_PROTOCOL_WITH_USERS, CallError, MAX_CALLS, NodeResponse};
use stator_wire::proto::{self, CallDecodeError};
use stator_wire::transport::Sealer;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use self::reading::{Heard, Reading};
use self::writing::{Outgoing, Writing};
use super::NativeConfig;
use super::call::Call;
use super::front::{Front, Shared};
use crate::access::Guarded;
use crate::backend::Backend;
use crate::freeze::Tracked;
use crate::listener::{self, ConnectionLimits};

/// Serves native clients until `shutdown` resolves, then lets calls under way finish.
pub async fn serve(
    clients: mpsc::Receiver<ClientConnection>,
    backend: impl Backend,
    config: NativeConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let (limits, shutdown) = (ConnectionLimits::default(), Box::pin(shutdown));
    serve_within(limits, clients, Arc::new(backend), config, shutdown).await
}

/// [`serve`] with other limits. Boxed and without type parameters, so that it is compiled here and not
/// again in each crate that serves.
pub fn serve_within(
    limits: ConnectionLimits,
    mut clients: mpsc::Receiver<ClientConnection>,
    backend: Arc<dyn Backend>,
    config: NativeConfig,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let front = Front::new(backend, config, limits);
        let mut connections = JoinSet::new();
        let (open, closing) = watch::channel(());
        let mut shutdown = std::pin::pin!(shutdown);
        loop {
            let client = tokio::select! {
                biased;
                () = &mut shutdown => break,
                Some(_) = connections.join_next() => continue,
                client = clients.recv() => client,
            };
            let Some(client) = client else { break };
            let is_full = connections.len() >= limits.connections;
            let (front, closing) = (Arc::clone(&front), closing.clone());
            let runtime = front.backend.runtime();
            let served = async move {
                let (name, from) = (client.name.clone(), client.remote_addr);
                let served = if is_full {
                    send_away(client, &front).await
                } else {
                    converse(client, front, closing).await
                };
                if let Err(error) = served {
                    tracing::debug!(client = %name, %from, %error, "a native client's connection ended early");
                }
            };
            match runtime {
                None => drop(connections.spawn(served)),
                Some(runtime) => drop(connections.spawn_on(served, &runtime)),
            }
        }
        // Clients that still wait to be served learn that nothing was accepted, and go elsewhere.
        clients.close();
        while let Ok(client) = clients.try_recv() {
            let front = Arc::clone(&front);
            connections.spawn(async move {
                let _ = send_away(client, &front).await;
            });
        }
        drop((clients, open));
        listener::drain(connections, limits).await;
        Ok(())
    })
}

/// Refuses a client because there is no room.
async fn send_away(client: ClientConnection, front: &Shared) -> io::Result<()> {
    let (_, write) = TcpStream::from_std(client.stream)?.into_split();
    let text = "the node has reached its limit of connections: ask another node".to_owned();
    close(write, client.transport.sealer, front, text).await
}

async fn close(
    write: OwnedWriteHalf,
    sealer: Sealer,
    front: &Shared,
    text: String,
) -> io::Result<()> {
    let (answers, receiver) = mpsc::channel(1);
    let _ = answers.try_send(Outgoing::closing(front.ring(), 0, text));
    drop(answers);
    Writing::new(write, sealer, (front.limits.head, &front.memory)).run(receiver).await
}

async fn converse(
    client: ClientConnection,
    front: Shared,
    closing: watch::Receiver<()>,
) -> io::Result<()> {
    let (read, write) = TcpStream::from_std(client.stream)?.into_split();
    let read = Tracked::new(read, front.config.freezes.arrival_after(client.welcomed_at));
    let (answers, receiver) = mpsc::channel(MAX_CALLS + 1);
    let bounds = (front.limits.head, &front.memory);
    let writing = Writing::new(write, client.transport.sealer, bounds);
    let mut writer = tokio::spawn(writing.run(receiver));
    let reading = Reading::new(
        read,
        client.transport.opener,
        (client.raw, client.plaintext),
        &front,
        closing,
    );
    let access = front.config.access.clone();
    let client_is = (access.of_native_connection(), Some(client.remote_addr.ip().to_canonical()));
    let node = Guarded::new(Arc::clone(&front.backend), access, client_is);
    let conversation = Conversation {
        front,
        node: Arc::new(node),
        knows_users: client.protocol >= CLIENT_PROTOCOL_WITH_USERS,
        answers,
        room: Arc::new(Semaphore::new(MAX_CALLS)),
    };
    let heard = tokio::select! {
        // The client accepts no more answers, so its remaining calls are dropped.
        written = &mut writer => return written.map_err(io::Error::other)?,
        heard = conversation.listen(reading) => heard,
    };
    // All answers were handed over or given up. The writer ends once it has sent them.
    writer.await.map_err(io::Error::other)??;
    heard
}

/// Why a connection ends whose client has done nothing wrong.
const NO_MORE: &str = "the node is stopping, or the connection was idle too long: connect again";

struct Conversation {
    front: Shared,
    /// The node, as this client may use it.
    node: Arc<Guarded>,
    /// Whether the client understands that it was denied something.
    knows_users: bool,
    answers: mpsc::Sender<Outgoing>,
    room: Arc<Semaphore>,
}

impl Conversation {
    /// Accepts calls until the client closes the connection, falls silent, or sends something else
    /// than a call. Then waits for the calls under way, and tells the client why the connection ends
    /// and which calls were read.
    async fn listen(self, mut reading: Reading) -> io::Result<()> {
        let (mut calls, mut taken) = (JoinSet::new(), 0);
        let ended = loop {
            while calls.try_join_next().is_some() {}
            // Reads no more calls than may be under way.
            let Ok(place) = Arc::clone(&self.room).acquire_owned().await else { break Ok(()) };
            let Heard { frame, arrival, part } = match reading.next().await {
                Ok(Some(heard)) => heard,
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            };
            let call = match proto::decode_call(frame) {
                Ok(call) => call,
                Err(CallDecodeError { id: Some(id), error }) => {
                    taken = id.max(taken);
                    let error = CallError::Unsupported { text: error.to_string() };
                    self.say(Outgoing::of(self.answer(id, Err(error)))).await;
                    continue;
                }
                Err(CallDecodeError { id: None, error }) => {
                    break Err(io::Error::new(io::ErrorKind::InvalidData, no_call(&error)));
                }
            };
            taken = call.id.max(taken);
            let (front, answers) = (Arc::clone(&self.front), self.answers.clone());
            let call = Call::new((front, Arc::clone(&self.node)), call, arrival);
            let knows_users = self.knows_users;
            calls.spawn(async move {
                let (id, ring, outcome) = call.carry_out().await;
                drop(part);
                let (outcome, part) = outcome;
                let outcome = if knows_users { outcome } else { outcome.map_err(for_old_clients) };
                let answer = NodeResponse { id, ring, outcome };
                let _ = answers.send(Outgoing { answer, _part: part, _place: Some(place) }).await;
            });
        };
        while calls.join_next().await.is_some() {}
        let why = ended.as_ref().err().map_or_else(|| NO_MORE.to_owned(), ToString::to_string);
        self.say(Outgoing::closing(self.front.ring(), taken, why)).await;
        ended
    }

    fn answer(
        &self,
        id: u64,
        outcome: Result<stator_wire::client::CallResponse, CallError>,
    ) -> NodeResponse {
        let ring: RingVersion = self.front.ring();
        NodeResponse { id, ring, outcome }
    }

    async fn say(&self, outgoing: Outgoing) {
        let _ = self.answers.send(outgoing).await;
    }
}

/// What clients of the first release show to people.
fn for_old_clients(error: CallError) -> CallError {
    match error {
        CallError::Denied { text, .. } => RequestError::Damaged(text).into(),
        other => other,
    }
}

fn no_call(error: &impl std::fmt::Display) -> String {
    format!(
        "this is not a client call ({error}): with a client key, you can get, put and delete \
         objects and ask for buckets and the ring, but not send messages between nodes"
    )
}
