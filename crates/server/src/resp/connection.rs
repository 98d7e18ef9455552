//! A TCP connection: reads commands, carries them out, and writes the replies.
//!
//! One task serves a connection. It takes the commands that have arrived, and runs those at the same
//! time that don't conflict on a key ([`super::batch`]). Meanwhile it reads nothing more, so a client
//! that sends faster than it is answered waits on its own socket.
//!
//! Many clients send a whole pipeline before they read the first reply. So commands are carried out
//! while replies wait to be accepted. Once too many replies wait, further commands are only read and
//! stored, within limits, and only while others don't need the memory. Beyond that the client waits
//! on its own socket.

mod long_writes;
mod stream;
mod transaction;

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use stator_core::protocol::request::RequestError;
use stator_db::STEPS_PER_YIELD;
use stator_redis::{
    Command, CommandResult, Elements, ExecPlan, Failure, QueuedCommand, Reply, SessionCommand,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

use self::stream::{Moved, Stream, Waits};
use super::RespConfig;
use super::batch::{Batch, Response, Touched};
use super::client::Client;
use super::executor::Executor;
use super::front::{Front, Shared};
use super::request::{Parser, Request, Taken};
use super::subscriptions::Received;
use super::{commands, rates, rights};
use crate::access::{Caller, Guarded, Needs};
use crate::backend::Backend;
use crate::listener::{self, ConnectionLimits};
use crate::memory::{Reservation, Standing};
use crate::socket::Socket;
use crate::tls::Speaks;

/// Replies are collected until they have this many bytes, or until there is nothing left to do.
const SENT_AT: usize = 64 * 1024;

/// How long a client hears nothing while there are replies and other commands are still under way.
const HELD_BACK: Duration = Duration::from_millis(50);

/// How much a connection may hold of requests without a reservation of memory.
const FREE_BYTES: usize = 16 * 1024;

/// The work for an argument or an element of a reply, beside its bytes.
const ARGUMENT_STEPS: usize = 64;

/// The answer to a client without TLS where TLS is required.
const PLAIN: &[u8] =
    b"-ERR this port requires TLS: connect with `redis-cli --tls` or to a rediss:// URL\r\n";

/// Serves the Redis protocol until `shutdown` resolves, then lets commands under way finish.
pub async fn serve(
    listener: TcpListener,
    backend: impl Backend,
    config: RespConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let (limits, shutdown) = (ConnectionLimits::default(), Box::pin(shutdown));
    serve_within(limits, listener, Arc::new(backend), config, shutdown).await
}

/// [`serve`] with other limits. Boxed and without type parameters, so that it is compiled here and not
/// again in each crate that serves.
pub fn serve_within(
    limits: ConnectionLimits,
    listener: TcpListener,
    backend: Arc<dyn Backend>,
    config: RespConfig,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let front = Front::new(backend, config, limits, listener.local_addr()?.ip())?;
        let mut connections = JoinSet::new();
        let (open, closing) = watch::channel(());
        let serve = |stream| {
            let (front, closing) = (Arc::clone(&front), closing.clone());
            async move {
                let accepted = front.config.tls.accept(stream, Speaks::Redis, limits.head);
                let Some(stream) =
                    listener::first(accepted, limits.idle, closing.clone(), PLAIN).await
                else {
                    return;
                };
                let connection = Connection::new(front, stream, closing);
                let placement = connection.executor.placement.clone();
                if let Err(error) = placement.run(Box::pin(connection.serve())).await {
                    tracing::debug!(%error, "a connection of the Redis protocol ended early");
                }
            }
        };
        let runtime = || front.backend.runtime();
        let source = (&listener, &front.config.freezes);
        listener::accept(source, limits, &mut connections, shutdown, refuse, runtime, serve).await;
        drop((listener, open));
        listener::drain(connections, limits).await;
        Ok(())
    })
}

/// Tells a client that there is no room, if that is possible without waiting.
fn refuse(stream: &TcpStream) {
    // A client that can't take these bytes at once only sees that the connection closes.
    let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goes {
    On,
    Away,
}

struct Connection {
    front: Shared,
    stream: Stream,
    client: Client,
    parser: Parser,
    /// Received but not parsed yet.
    read: BytesMut,
    written: BytesMut,
    batch: Batch,
    executor: Arc<Executor>,
    /// The memory reserved for requests that were read and replies that were not accepted.
    part: Option<Reservation>,
    standing: Arc<Standing>,
    _presence: Arc<()>,
    /// Whether the client sends no more.
    has_ended: bool,
    /// Whether a command was answered since the node last waited for one.
    has_answered: bool,
    /// The work since it last gave up its thread.
    steps: usize,
}

impl Connection {
    fn new(front: Shared, stream: Socket, closing: watch::Receiver<()>) -> Self {
        let standing = Standing::known_to(&front.memory);
        let from = stream.tcp().peer_addr().ok().map(|address| address.ip().to_canonical());
        let access = front.config.access.clone();
        let node = Guarded::new(Arc::clone(&front.backend), access, (Caller::Anonymous, from));
        let node = Arc::new(node);
        let input = Arc::clone(stream.input());
        Self {
            stream: Stream::new(stream, front.limits, closing, Arc::clone(&standing)),
            standing,
            executor: Arc::new(Executor::new(Arc::clone(&front), Arc::clone(&node), input)),
            client: Client::new(front.next_client(), node),
            parser: Parser::new(front.request_limits()),
            read: BytesMut::new(),
            written: BytesMut::new(),
            batch: Batch::default(),
            part: None,
            _presence: front.presence(),
            has_ended: false,
            has_answered: false,
            steps: 0,
            front,
        }
    }

    async fn serve(mut self) -> io::Result<()> {
        let mut is_last = false;
        loop {
            if !is_last && self.stream.is_closing() {
                is_last = true;
                self.stream.hold_back();
            }
            if self.turn().await? == Goes::Away {
                self.stream.close().await;
                return Ok(());
            }
            // The next command may have begun: a client that imports much has always begun one.
            if self.has_ended || is_last && self.has_answered {
                return self.end().await;
            }
            if !self.has_memory() {
                self.send_all().await?;
                if !self.has_memory() && !self.finds_memory().await {
                    return self.leave(RequestError::NoMemory.into()).await;
                }
                // Meanwhile more may have arrived.
                continue;
            }
            if self.written.is_empty() {
                if self.read.is_empty() && self.beyond() == 0 {
                    self.rest();
                }
                if self.parser.held() == 0 && !self.client.transaction.is_open() {
                    self.executor.placement.come_back();
                }
                let is_between = !self.parser.is_under_way() && self.read.is_empty();
                if self.has_answered {
                    self.executor.input.renew();
                }
                self.executor.input.set_waiting(!is_between);
                let waits = if is_between { Waits::ForACommand } else { Waits::ForTheRest };
                if is_between && self.client.subscriptions.count() > 0 {
                    if self.listen().await? == Goes::Away {
                        return Ok(());
                    }
                } else if self.stream.read(&mut self.read, waits).await? == 0 {
                    return Ok(());
                }
                self.has_answered = false;
            } else {
                // Clients that send many commands before they read the first reply are served, too.
                self.exchange(&mut Bytes::new()).await?;
            }
        }
    }

    /// Waits for a subscriber's next command or messages.
    async fn listen(&mut self) -> io::Result<Goes> {
        let received = tokio::select! {
            biased;
            read = self.stream.read(&mut self.read, Waits::AsSubscriber) => {
                return Ok(if read? == 0 { Goes::Away } else { Goes::On });
            }
            received = self.client.subscriptions.next(&self.client.node) => received,
        };
        let notifications = match received {
            Ok(Received::Notifications(notifications)) => notifications,
            Ok(Received::Messages(messages)) => {
                self.spend(0).await;
                return self.answer(Ok(messages)).await.map(|()| Goes::On);
            }
            Err(failure) => return self.leave(failure).await.map(|()| Goes::Away),
        };
        for notification in notifications {
            self.spend(self.client.subscriptions.max_steps(&notification)).await;
            self.answer(Ok(self.client.subscriptions.messages(&notification))).await?;
        }
        Ok(Goes::On)
    }

    /// Announces the connection's own work. Many small steps only yield the thread; a large one moves to a worker.
    async fn spend(&mut self, steps: usize) {
        self.steps += steps;
        if steps >= STEPS_PER_YIELD {
            self.executor.placement.leave().await;
        } else if self.steps >= STEPS_PER_YIELD {
            tokio::task::yield_now().await;
        } else {
            return;
        }
        self.steps = 0;
    }

    /// Frees the memory that a large request or many replies needed. Both buffers are empty.
    fn rest(&mut self) {
        if self.part.take().is_some() {
            self.standing.holds(false);
            (self.read, self.written) = (BytesMut::new(), BytesMut::new());
        }
        // Only much traffic can have made them large.
        if self.stream.take_traffic(FREE_BYTES) {
            shrink(&mut self.read, SENT_AT);
            shrink(&mut self.written, 2 * SENT_AT);
        }
    }

    /// Carries out all commands that have arrived, and sends their replies.
    async fn turn(&mut self) -> io::Result<Goes> {
        self.executor.input.set_consumed(false);
        loop {
            match self.parser.next(&mut self.read) {
                Ok(Some(Taken::Request(request))) => self.take(request).await?,
                Ok(Some(Taken::Excess(excess))) => {
                    self.client.transaction.refuse();
                    self.settle().await?;
                    self.answer(Err(Failure::err(excess))).await?;
                }
                // More commands may arrive while a large reply is sent.
                Ok(None) if !self.batch.is_empty() => self.settle().await?,
                Ok(None) => break,
                Err(error) => {
                    self.settle().await?;
                    self.leave(Failure::err(error)).await?;
                    return Ok(Goes::Away);
                }
            }
            if self.client.leaves {
                self.send_all().await?;
                return Ok(Goes::Away);
            }
            // Within a transaction, the client still waits for the answer to `EXEC`.
            self.has_answered |= !self.client.transaction.is_open();
        }
        self.stream.write_at_once(&mut self.written)?;
        Ok(Goes::On)
    }

    /// Starts a command, unless it belongs to a transaction: those wait for `EXEC`, and then for each
    /// other.
    async fn take(&mut self, request: Request) -> io::Result<()> {
        self.front.count_command();
        let Request { arguments } = request;
        self.spend(arguments.iter().map(|argument| ARGUMENT_STEPS + argument.len() / 8).sum())
            .await;
        let database = self.database_of_the_next();
        let command = match self.admit(database, &arguments) {
            Ok(command) => command,
            Err(answer) => {
                self.client.transaction.refuse();
                return self.answer_in_turn(answer, &arguments).await;
            }
        };
        if self.client.transaction.should_queue(command) {
            let max_bytes = self.front.request_limits().request_bytes;
            let answer =
                self.client.transaction.enqueue(QueuedCommand { command, arguments }, max_bytes);
            return self.answer(answer).await;
        }
        if let Err(denied) = rates::count(&self.front, &mut self.client, command, &arguments) {
            return self.answer_in_turn(Err(denied.into()), &arguments).await;
        }
        self.start(command, arguments).await?;
        match self.client.next.take() {
            Some(ExecPlan::Atomic(step)) => {
                // No other command runs meanwhile, whichever key this is about.
                let step = Arc::clone(&self.executor).run(database, step);
                self.batch.add(Touched::everything(), step);
            }
            Some(ExecPlan::Mixed(plan)) => Box::pin(self.execute_mixed(database, *plan)).await?,
            Some(ExecPlan::Sequential(queued)) => self.execute_in_order(queued).await?,
            None => {}
        }
        Ok(())
    }

    /// The command of a request, or the answer if it is not executed.
    fn admit(&self, database: u8, arguments: &[Bytes]) -> Result<&'static Command, CommandResult> {
        let command = Command::lookup(arguments).map_err(Err)?;
        if let Some(answer) = commands::answer_subscriber(&self.client, command, arguments) {
            return Err(answer);
        }
        // A command that the database lacks requires no rights beside being signed in.
        if let Err(unsupported) = command.check_supported(database) {
            return Err(Err(self
                .client
                .node
                .may(Needs::User)
                .map_or_else(Failure::from, |()| unsupported)));
        }
        rights::check(&self.client.node, command, database, arguments)
            .map_err(|denied| Err(denied.into()))?;
        Ok(command)
    }

    /// Starts a command: at once, or after those that it must not overtake.
    async fn start(&mut self, command: &'static Command, arguments: Vec<Bytes>) -> io::Result<()> {
        if let Some(session) = command.session() {
            return Box::pin(self.execute_session(session, command, &arguments)).await;
        }
        let database = self.front.database(self.client.database);
        if long_writes::is_long(command, &arguments) {
            return Box::pin(self.execute_long(database, command, arguments)).await;
        }
        let is_alone = self.batch.is_empty() && self.read.is_empty();
        let touched = if is_alone {
            Touched::everything()
        } else {
            Touched::by(command, database, &arguments)
        };
        if !self.batch.has_room_for(&touched) {
            self.settle().await?;
        }
        self.batch.add(touched, Arc::clone(&self.executor).execute(database, command, arguments));
        Ok(())
    }

    /// Executes a command that is about the connection, after all earlier ones.
    async fn execute_session(
        &mut self,
        session: SessionCommand,
        command: &Command,
        arguments: &[Bytes],
    ) -> io::Result<()> {
        self.settle().await?;
        let node = Arc::clone(&self.client.node);
        if let Err(failure) = sign_in(&node, command, arguments).await {
            return self.answer(Err(failure)).await;
        }
        // The message may announce a write that was refused.
        if session == SessionCommand::Publish
            && let Err(error) =
                self.executor.input.arrival().check(self.front.config.request_timeout)
        {
            return self.answer(Err(error.into())).await;
        }
        self.spend(commands::max_steps(session, &self.front, &self.client, arguments)).await;
        let answer = commands::answer(session, &self.front, &mut self.client, arguments).await;
        self.client.subscriptions.begun().await;
        self.answer(answer).await
    }

    /// The database of the next command, which a `SELECT` may have chosen that waits for `EXEC`.
    fn database_of_the_next(&self) -> u8 {
        let chosen = self.client.transaction.database();
        self.front.database(chosen.unwrap_or(self.client.database))
    }

    /// Replies to a command that is not carried out, after the replies to earlier ones.
    async fn answer_in_turn(
        &mut self,
        answer: CommandResult,
        arguments: &[Bytes],
    ) -> io::Result<()> {
        self.settle().await?;
        // A web page can make a browser send a form to this port, and its head must not be taken for
        // commands. Redis closes the connection on these two words as well.
        let first = arguments.first().map(|name| &name[..]).unwrap_or_default();
        if first.eq_ignore_ascii_case(b"POST") || first.eq_ignore_ascii_case(b"HOST:") {
            tracing::warn!("closing a connection that sent HTTP to the port of the Redis protocol");
            self.client.leaves = true;
        }
        self.answer(answer).await
    }

    /// Waits for all commands under way, and adds their replies to the buffer.
    async fn settle(&mut self) -> io::Result<()> {
        while !self.batch.is_empty() {
            let response = match self.ready_response().await {
                Poll::Ready(response) => response,
                Poll::Pending => Box::pin(self.slow_response()).await?,
            };
            let Some(response) = response else { break };
            self.send(response).await?;
            self.executor.has_answered();
        }
        Ok(())
    }

    /// Waits for the next command in flight, unless that would hold back other replies.
    fn ready_response(&mut self) -> impl Future<Output = Poll<Option<Response>>> {
        poll_fn(|context| match self.batch.poll_next(context) {
            Poll::Pending if self.written.is_empty() => Poll::Pending,
            polled => Poll::Ready(polled),
        })
    }

    /// Waits for the next command in flight. If that takes long, the replies before its own are sent.
    async fn slow_response(&mut self) -> io::Result<Option<Response>> {
        tokio::select! {
            biased;
            response = self.batch.next() => return Ok(response),
            () = sleep_until(self.stream.moved() + HELD_BACK) => {
                self.stream.write_at_once(&mut self.written)?;
            }
        }
        Ok(self.batch.next().await)
    }

    async fn answer(&mut self, answer: CommandResult) -> io::Result<()> {
        self.send(answer.into()).await
    }

    /// Adds a reply to the buffer piece by piece, and sends the buffer whenever it is large. Until the end the reply keeps
    /// its memory.
    async fn send(&mut self, Response { answer, memory }: Response) -> io::Result<()> {
        let (mut next, mut open) = (Some(answer.unwrap_or_else(Failure::into_reply)), Vec::new());
        while let Some(reply) = next {
            match reply {
                // A large value is sent without copying it.
                Reply::Bulk(mut bytes)
                    if bytes.len() >= SENT_AT && (memory.is_some() || !open.is_empty()) =>
                {
                    Reply::write_bulk_header(bytes.len(), &mut self.written);
                    self.standing.holds(true);
                    while bytes.has_remaining() {
                        let before = bytes.len();
                        self.exchange(&mut bytes).await?;
                        self.spend((before - bytes.len()).min(SENT_AT)).await;
                    }
                    Reply::write_bulk_end(&mut self.written);
                }
                reply => {
                    let before = self.written.len();
                    open.extend(reply.write_header(self.client.protocol, &mut self.written));
                    self.steps += ARGUMENT_STEPS + self.written.len() - before;
                }
            }
            if self.written.len() >= SENT_AT {
                self.spend(0).await;
                self.stream.write_at_once(&mut self.written)?;
                if self.written.len() > self.front.config.max_unread_bytes || !self.has_memory() {
                    self.standing.holds(memory.is_some() || self.part.is_some());
                    self.send_all().await?;
                }
            }
            next = next_element(&mut open);
        }
        self.standing.holds(self.part.is_some());
        Ok(())
    }

    async fn send_all(&mut self) -> io::Result<()> {
        while !self.written.is_empty() {
            self.exchange(&mut Bytes::new()).await?;
        }
        shrink(&mut self.written, 2 * SENT_AT);
        Ok(())
    }

    /// Waits until the client accepts some of its replies and of the value that follows them, or sends
    /// more. Commands under way go on, so that they don't keep their places at the node from others.
    async fn exchange(&mut self, value: &mut Bytes) -> io::Result<()> {
        let ahead = self.reads_ahead().then_some(&mut self.read);
        let mut out = Buf::chain(&mut self.written, value);
        let exchange = self.stream.exchange(&mut out, ahead);
        let moved = self.executor.window.close_until(self.batch.go_on_until(exchange)).await?;
        self.has_ended |= moved == Moved::Ended;
        Ok(())
    }

    /// Whether to read more from a client that has not accepted its replies.
    fn reads_ahead(&mut self) -> bool {
        !self.has_ended
            && !self.stream.is_closing()
            && self.arrived() < self.front.config.max_unread_bytes
            && self.has_memory()
    }

    /// Sends an error and ends the connection in such a way that the client can read it.
    async fn leave(&mut self, failure: Failure) -> io::Result<()> {
        failure.into_reply().write(self.client.protocol, &mut self.written);
        self.has_ended = true;
        self.end().await
    }

    /// Sends the last replies, and gives back all memory before the rest of the input is discarded.
    async fn end(&mut self) -> io::Result<()> {
        self.send_all().await?;
        (self.parser, self.read) = (Parser::new(self.front.request_limits()), BytesMut::new());
        self.client = Client::new(self.client.id, Arc::clone(&self.client.node));
        self.rest();
        self.stream.throw_away_the_rest().await;
        Ok(())
    }

    /// How much has arrived of requests that were not taken yet.
    fn arrived(&self) -> usize {
        self.parser.held() + self.read.len()
    }

    /// How much requests and replies take beyond what every connection may use. An argument counts
    /// before it arrives: if there were memory for a part of each, no client could send all of its own.
    fn beyond(&self) -> usize {
        let next = self.arrived().max(self.parser.announced());
        let requests = self.client.transaction.bytes() + next;
        requests.saturating_sub(FREE_BYTES) + self.written.len().saturating_sub(2 * SENT_AT)
    }

    /// Reserves memory for requests and replies. Returns whether there is enough.
    fn has_memory(&mut self) -> bool {
        let beyond = self.beyond();
        if beyond == 0 {
            return true;
        }
        if let Some(part) = &mut self.part {
            return part.grow_to(beyond);
        }
        self.part = self.client.node.share_of(&self.front.memory).take(beyond);
        if self.part.is_some() {
            self.standing.holds(true);
        }
        self.part.is_some()
    }

    /// The same, but waits for memory if necessary. A connection that waits gives back what it has, so that nobody
    /// waits for others that wait, too.
    async fn finds_memory(&mut self) -> bool {
        self.part = None;
        self.standing.holds(false);
        let arrived = self.client.transaction.bytes() + self.arrived();
        let memory = self.client.node.share_of(&self.front.memory);
        let room = memory.make_room(arrived.saturating_sub(FREE_BYTES), self.beyond());
        self.part = timeout(self.front.limits.head, room).await.ok().flatten();
        self.standing.holds(self.part.is_some());
        self.part.is_some()
    }
}

/// Signs the client in if the command has a password or a token, and the cluster has users.
async fn sign_in(node: &Guarded, command: &Command, arguments: &[Bytes]) -> Result<(), Failure> {
    match commands::credentials(command.name, arguments) {
        Some(given) if node.is_enforced() => {
            node.sign_in(given).await.map_err(|_| Failure::wrong_password())
        }
        _ => Ok(()),
    }
}

/// The next element of the innermost array that has one.
fn next_element(open: &mut Vec<Elements>) -> Option<Reply> {
    loop {
        if let Some(element) = open.last_mut()?.next() {
            return Some(element);
        }
        open.pop();
    }
}

/// Frees an empty buffer if it is larger than this.
fn shrink(buffer: &mut BytesMut, most: usize) {
    // The capacity would leave out what was consumed, which is still allocated.
    if buffer.is_empty() && buffer.try_reclaim(most + 1) {
        *buffer = BytesMut::new();
    }
}

#[cfg(test)]
mod tests;
