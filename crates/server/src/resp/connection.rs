//! A TCP connection: reads commands, executes them, and writes the replies.
//!
//! One task serves each connection. It takes the commands that have arrived and runs non-conflicting ones
//! concurrently ([`super::batch`]). It reads nothing more until they finish, so TCP backpressure slows a
//! client that sends too fast.
//!
//! Many clients send a whole pipeline before reading any reply, so commands keep executing while replies are
//! unread. Once too many are unread, further commands are only buffered, within limits and while memory is
//! available. Beyond that, TCP backpressure applies.

mod departure;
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
use stator_core::admission::Class;
use stator_core::protocol::request::RequestError;
use stator_db::STEPS_PER_YIELD;
use stator_node::ServiceLevel;
use stator_redis::{
    Access, Command, CommandResult, Elements, ExecPlan, Failure, QueuedCommand, Reply,
    SessionCommand,
};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout};

use self::departure::Departure;
use self::stream::{IoEvent, ReadMode, Stream};
use super::RespConfig;
use super::api_state::ApiState;
use super::batch::{Batch, Footprint, Response};
use super::client::Client;
use super::executor::{Executor, Started};
use super::request::{ParseOutcome, Parser, Request};
use super::subscriptions::SubscriptionEvent;
use super::{commands, failover, permissions, rates};
use crate::access::{ConnectionSlot, Requirement};
use crate::backend::Backend;
use crate::input::TrackedSocket;
use crate::listener::{self, ConnectionLimits};
use crate::memory::{Reservation, StallTracker};
use crate::socket::Socket;
use crate::tls::AppProtocol;

/// Replies are buffered up to this size, or until there is no more work.
const FLUSH_BYTES: usize = 64 * 1024;

/// How long buffered replies may be delayed by commands that are still in flight.
const MAX_FLUSH_DELAY: Duration = Duration::from_millis(50);

/// The request bytes that a connection may buffer without reserving memory.
const MAX_UNRESERVED_BYTES: usize = 16 * 1024;

/// The fixed work per argument or reply element, in addition to its bytes.
const ARGUMENT_STEPS: usize = 64;

const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

/// The reply to a plaintext client on a TLS-only port.
const TLS_REQUIRED: &[u8] =
    b"-ERR this port requires TLS: connect with `redis-cli --tls` or to a rediss:// URL\r\n";

/// Serves the Redis protocol until `shutdown` resolves, then lets in-flight commands finish.
pub async fn serve(
    listener: TcpListener,
    backend: impl Backend,
    config: RespConfig,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let (limits, shutdown) = (ConnectionLimits::default(), Box::pin(shutdown));
    serve_with_limits(limits, listener, Arc::new(backend), config, shutdown).await
}

/// Like [`serve`], but with custom limits. Boxed and non-generic, so that it is compiled once here rather
/// than in every calling crate.
pub fn serve_with_limits(
    limits: ConnectionLimits,
    listener: TcpListener,
    backend: Arc<dyn Backend>,
    config: RespConfig,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async move {
        let api = ApiState::new(backend, config, limits, listener.local_addr()?.ip())?;
        let (closing_tx, closing) = watch::channel(());
        let mut background = JoinSet::new();
        background.spawn(failover::watch(Arc::downgrade(&api)));
        let serve = |stream: TrackedSocket, slot: ConnectionSlot| {
            let (api, closing) = (Arc::clone(&api), closing.clone());
            async move {
                if slot.is_spare() {
                    return listener::refuse(stream.tcp(), TOO_MANY_CLIENTS);
                }
                let accepted =
                    api.config.tls.accept(stream, AppProtocol::Redis, limits.head_timeout);
                let Some(stream) = listener::handshake(
                    accepted,
                    limits.idle_timeout,
                    closing.clone(),
                    TLS_REQUIRED,
                )
                .await
                else {
                    return;
                };
                let executor = Arc::new(Executor::new(api, &stream));
                let placement = executor.placement.clone();
                let serving =
                    async move { Connection::new(&executor, stream, slot, closing).serve().await };
                if let Err(error) = placement.run(Box::pin(serving)).await {
                    tracing::debug!(%error, "a connection of the Redis protocol ended early");
                }
            }
        };
        let freezes = &api.config.freezes;
        let connections = listener::accept(
            &listener,
            freezes,
            limits,
            shutdown,
            TOO_MANY_CLIENTS,
            listener::Audience::Clients(&*api.backend),
            serve,
        )
        .await;
        drop((listener, closing_tx));
        listener::drain(connections, limits).await;
        Ok(())
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    Continue,
    Close,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Connection<'a> {
    api: &'a ApiState,
    stream: Stream,
    client: Client,
    parser: Parser,
    /// Received but not parsed yet.
    read_buf: BytesMut,
    write_buf: BytesMut,
    batch: Batch<'a>,
    executor: &'a Arc<Executor>,
    /// The memory reserved for buffered requests and unsent replies.
    reservation: Option<Reservation>,
    stall_tracker: Arc<StallTracker>,
    _connection_token: Arc<()>,
    slot: ConnectionSlot,
    departure: Departure,
    /// Whether the last data command was part of a pipeline.
    is_pipelining: bool,
    /// Whether all commands that were read have started, so that stopping skips none.
    has_started_all: bool,
    /// Whether to close the connection once the commands that have arrived are answered.
    is_draining: bool,
    /// Whether the client's input has ended.
    is_eof: bool,
    /// Whether a reply was produced since the node last waited for a command.
    has_replied: bool,
    /// The work done since the task last yielded.
    steps: usize,
}

impl<'a> Connection<'a> {
    fn new(
        executor: &'a Arc<Executor>,
        stream: Socket,
        slot: ConnectionSlot,
        closing: watch::Receiver<()>,
    ) -> Self {
        let api = &*executor.api;
        let stall_tracker = StallTracker::register(&api.memory);
        let timeout = api.config.request_timeout;
        Self {
            stream: Stream::new(stream, api.limits, timeout, closing, Arc::clone(&stall_tracker)),
            stall_tracker,
            executor,
            client: Client::new(api.next_client_id(), Arc::clone(&executor.client)),
            parser: Parser::new(api.request_limits()),
            read_buf: BytesMut::new(),
            write_buf: BytesMut::new(),
            batch: Batch::default(),
            reservation: None,
            _connection_token: api.connection_token(),
            slot,
            departure: Departure::default(),
            is_pipelining: false,
            has_started_all: false,
            is_draining: false,
            is_eof: false,
            has_replied: false,
            steps: 0,
            api,
        }
    }

    async fn serve(&mut self) -> io::Result<()> {
        loop {
            if self.stream.is_closing() {
                self.start_draining();
            }
            if self.process_input().await? == Flow::Close {
                self.stream.close().await;
                return Ok(());
            }
            // A subscriber's messages would keep it from ever being idle.
            if self.stream.is_closing() && self.client.subscriptions.count() > 0 {
                return self.dismiss_subscriber().await;
            }
            // Close even if the next command is partially received, which is always the case during a bulk
            // import.
            if self.is_eof || self.is_draining && self.has_replied {
                return self.close().await;
            }
            if !self.try_reserve() {
                self.flush().await?;
                if !self.try_reserve() && !self.reserve().await {
                    return self.close_with_error(RequestError::NoMemory.into()).await;
                }
                // More input may have arrived in the meantime.
                continue;
            }
            if self.write_buf.is_empty() {
                if self.read_buf.is_empty() && self.excess_bytes() == 0 {
                    self.release_memory();
                }
                if self.parser.buffered_bytes() == 0 && !self.client.transaction.is_open() {
                    self.executor.placement.move_back();
                }
                let is_idle = !self.parser.is_mid_request() && self.read_buf.is_empty();
                if self.has_replied {
                    self.executor.input.age().renew();
                }
                let mode = if is_idle { ReadMode::Idle } else { ReadMode::MidCommand };
                if is_idle && self.client.subscriptions.count() > 0 {
                    if self.listen().await? == Flow::Close {
                        return Ok(());
                    }
                } else if self.stream.read(&mut self.read_buf, mode).await? == 0 {
                    return Ok(());
                }
                self.has_replied = false;
            } else {
                // Keep reading while writing, for clients that pipeline many commands before reading.
                self.transfer(&mut Bytes::new()).await?;
            }
        }
    }

    fn start_draining(&mut self) {
        if !std::mem::replace(&mut self.is_draining, true) {
            self.stream.cork();
        }
    }

    /// Closes the connection, after naming the next master if the client follows failovers.
    async fn dismiss_subscriber(&mut self) -> io::Result<()> {
        if self.client.subscriptions.follows_failovers() {
            let farewell = failover::farewell(self.api).await;
            self.reply(Ok(self.client.subscriptions.announcement_pushes(farewell))).await?;
        }
        self.close().await
    }

    /// Waits for a subscriber's next command or messages.
    async fn listen(&mut self) -> io::Result<Flow> {
        let received = tokio::select! {
            biased;
            read = self.stream.read(&mut self.read_buf, ReadMode::Subscriber) => {
                // During a shutdown, the caller dismisses the subscriber.
                let has_ended = read? == 0 && !self.stream.is_closing();
                return Ok(if has_ended { Flow::Close } else { Flow::Continue });
            }
            () = self.api.failover.isolation.notified() => {
                Err(Failure::refused("this node reaches too few others, and would miss their messages: subscribe at another node"))
            }
            received = self.client.subscriptions.next(&self.client.node) => received,
        };
        self.stream.stop_waiting();
        let notifications = match received {
            Ok(SubscriptionEvent::Notifications(notifications)) => notifications,
            Ok(SubscriptionEvent::Messages(messages)) => {
                self.spend(0).await;
                return self.reply(Ok(messages)).await.map(|()| Flow::Continue);
            }
            Err(failure) => return self.close_with_error(failure).await.map(|()| Flow::Close),
        };
        for notification in notifications {
            self.spend(self.client.subscriptions.max_steps(&notification)).await;
            self.reply(Ok(self.client.subscriptions.messages(&notification))).await?;
        }
        Ok(Flow::Continue)
    }

    /// Accounts for the connection's own CPU work. Yields once enough small amounts have accumulated, and
    /// moves the task to a worker for a single large amount.
    async fn spend(&mut self, steps: usize) {
        self.steps += steps;
        if steps >= STEPS_PER_YIELD {
            self.executor.placement.move_to_worker().await;
        } else if self.steps >= STEPS_PER_YIELD {
            tokio::task::yield_now().await;
        } else {
            return;
        }
        self.steps = 0;
    }

    /// Releases the memory left over from a large request or a burst of replies. Both buffers must be empty.
    fn release_memory(&mut self) {
        if self.reservation.take().is_some() {
            self.stall_tracker.set_holding(false);
            (self.read_buf, self.write_buf) = (BytesMut::new(), BytesMut::new());
        }
        // The buffers can only have grown after significant traffic.
        if self.stream.take_traffic(MAX_UNRESERVED_BYTES) {
            shrink(&mut self.read_buf, FLUSH_BYTES);
            shrink(&mut self.write_buf, 2 * FLUSH_BYTES);
        }
    }

    /// Executes all buffered commands and sends their replies.
    async fn process_input(&mut self) -> io::Result<Flow> {
        loop {
            match self.parser.next(&mut self.read_buf) {
                Ok(Some(ParseOutcome::Request(request))) => self.dispatch(request).await?,
                Ok(Some(ParseOutcome::TooLarge(excess))) => {
                    self.client.transaction.refuse();
                    self.drain_batch().await?;
                    self.reply(Err(Failure::err(excess))).await?;
                }
                // More commands may arrive while a large reply is sent.
                Ok(None) if !self.batch.is_empty() => {
                    self.has_started_all = true;
                    self.drain_batch().await?;
                    self.has_started_all = false;
                }
                Ok(None) => break,
                Err(error) => {
                    self.drain_batch().await?;
                    self.close_with_error(Failure::err(error)).await?;
                    return Ok(Flow::Close);
                }
            }
            if self.client.should_close {
                self.flush().await?;
                return Ok(Flow::Close);
            }
            // Inside a transaction, the client is still waiting for the reply to `EXEC`.
            self.has_replied |= !self.client.transaction.is_open();
        }
        self.stream.try_write(&mut self.write_buf)?;
        Ok(Flow::Continue)
    }

    /// Starts a command, or queues it until `EXEC` if a transaction is open.
    async fn dispatch(&mut self, request: Request) -> io::Result<()> {
        self.api.count_command();
        let Request { arguments } = request;
        self.spend(arguments.iter().map(|argument| ARGUMENT_STEPS + argument.len() / 8).sum())
            .await;
        let database = self.effective_database();
        let command = match self.admit(database, &arguments) {
            Ok(command) => command,
            Err(result) => {
                self.client.transaction.refuse();
                return self.reply_in_order(result, &arguments).await;
            }
        };
        if self.client.transaction.should_queue(command) {
            let max_bytes = self.api.request_limits().max_request_bytes;
            let result =
                self.client.transaction.enqueue(QueuedCommand { command, arguments }, max_bytes);
            return self.reply(result).await;
        }
        if let Err(denied) = rates::count(self.api, &mut self.client, command, &arguments) {
            return self.reply_in_order(Err(denied.into()), &arguments).await;
        }
        self.start(database, command, arguments).await?;
        let Some(plan) = self.client.next.take() else { return Ok(()) };
        self.stream.is_mid_transaction = true;
        match plan {
            ExecPlan::Atomic(step) => {
                // Runs exclusively, regardless of its keys.
                let step = Arc::clone(self.executor).run(database, step);
                self.departure.on_write();
                self.batch.add(&Footprint::exclusive(), Started::Future(step));
            }
            ExecPlan::Mixed(plan) => Box::pin(self.execute_mixed(database, *plan)).await?,
            ExecPlan::Sequential(queued) => self.execute_in_order(queued).await?,
        }
        self.stream.is_mid_transaction = false;
        Ok(())
    }

    /// Looks up and authorises a command. The error holds the reply to send instead of executing it.
    fn admit(&self, database: u8, arguments: &[Bytes]) -> Result<&'static Command, CommandResult> {
        let command = Command::lookup(arguments).map_err(Err)?;
        if let Some(result) = commands::subscriber_mode_reply(&self.client, command, arguments) {
            return Err(result);
        }
        // Any signed-in user may learn that a command is unsupported in this database.
        if let Err(unsupported) = command.check_supported(database) {
            return Err(Err(self
                .client
                .node
                .require(Requirement::User)
                .map_or_else(Failure::from, |()| unsupported)));
        }
        permissions::check(&self.client.node, command, database, arguments)
            .map_err(|denied| Err(denied.into()))?;
        Ok(command)
    }

    /// Starts a command, first waiting for earlier commands if it conflicts with them.
    async fn start(
        &mut self,
        database: u8,
        command: &'static Command,
        arguments: Vec<Bytes>,
    ) -> io::Result<()> {
        if let Some(session) = command.session() {
            return Box::pin(self.execute_session(session, command, &arguments)).await;
        }
        if long_writes::is_long(command, &arguments) {
            return Box::pin(self.execute_long(database, command, arguments)).await;
        }
        let is_alone = self.batch.is_empty() && self.read_buf.is_empty();
        let footprint = if is_alone {
            Footprint::exclusive()
        } else {
            Footprint::for_command(command, database, &arguments)
        };
        if !self.batch.can_start(&footprint) {
            self.drain_batch().await?;
        }
        // The last command of a pipeline may be alone by the time it starts.
        let was_pipelining = std::mem::replace(&mut self.is_pipelining, !is_alone);
        let is_patient = !is_alone || was_pipelining || self.stream.is_mid_transaction;
        let class = if is_patient { Class::Pipelined } else { Class::Interactive };
        if !matches!(command.access, Access::None | Access::Reads | Access::Scans) {
            self.departure.on_write();
        }
        self.batch.add(&footprint, self.executor.start(database, command, arguments, class));
        Ok(())
    }

    /// Executes a connection or server command, after all earlier commands have finished.
    async fn execute_session(
        &mut self,
        session: SessionCommand,
        command: &Command,
        arguments: &[Bytes],
    ) -> io::Result<()> {
        self.drain_batch().await?;
        if let Err(failure) = self.sign_in(command, arguments).await? {
            return self.reply(Err(failure)).await;
        }
        // After a freeze or a timeout, refuse `PUBLISH` too: the message may announce a write that was refused.
        if session == SessionCommand::Publish
            && let Err(error) = self.executor.input.check(self.api.config.request_timeout)
        {
            return self.reply(Err(error.into())).await;
        }
        self.spend(commands::max_steps(session, self.api, &self.client, arguments)).await;
        let result = commands::execute(session, self.api, &mut self.client, arguments).await;
        self.client.subscriptions.wait_started().await;
        self.reply(result).await
    }

    /// Signs the client in if the command has a password or a token, and permissions are enforced.
    async fn sign_in(
        &mut self,
        command: &Command,
        arguments: &[Bytes],
    ) -> io::Result<Result<(), Failure>> {
        let node = Arc::clone(&self.client.node);
        let credentials = commands::credentials(command.name, arguments);
        let Some(credentials) = credentials.filter(|_| node.is_enforced()) else {
            return Ok(Ok(()));
        };
        let result = tokio::select! {
            biased;
            result = node.sign_in(credentials) => result,
            // Commands that follow would run without permissions anyway.
            () = self.departure.wait(&mut self.stream, self.api.config.request_timeout) => {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        };
        if result.is_ok() && !self.slot.claim(&node) {
            self.client.should_close = true;
            return Ok(Err(Failure::err(
                "max number of clients reached for this user: close idle connections",
            )));
        }
        Ok(result
            .map_err(|_| node.missing_users().map_or_else(Failure::wrong_password, Failure::from)))
    }

    /// The database for the next command, taking a queued `SELECT` into account.
    fn effective_database(&self) -> u8 {
        let selected = self.client.transaction.database();
        self.api.database(selected.unwrap_or(self.client.database))
    }

    /// Replies to a command that isn't executed, after the replies to earlier ones.
    async fn reply_in_order(
        &mut self,
        result: CommandResult,
        arguments: &[Bytes],
    ) -> io::Result<()> {
        self.drain_batch().await?;
        // Blocks cross-protocol attacks: a web page can POST a form to this port, which must not be parsed as
        // commands. Redis closes the connection on the same two words.
        let first = arguments.first().map(|name| &name[..]).unwrap_or_default();
        if first.eq_ignore_ascii_case(b"POST") || first.eq_ignore_ascii_case(b"HOST:") {
            tracing::warn!("closing a connection that sent HTTP to the port of the Redis protocol");
            self.client.should_close = true;
        }
        self.reply(result).await
    }

    /// Waits for all in-flight commands and buffers their replies.
    async fn drain_batch(&mut self) -> io::Result<()> {
        while !self.batch.is_empty() {
            let response = match self.ready_response().await {
                Poll::Ready(response) => response,
                Poll::Pending => Box::pin(self.slow_response()).await?,
            };
            let Some(response) = response else { break };
            self.batch.record_reply(&response);
            self.send(response).await?;
            self.executor.record_reply();
        }
        self.departure.on_drained();
        Ok(())
    }

    /// Waits for the next command in flight, unless that would hold back other replies, or the client may have left.
    fn ready_response(&mut self) -> impl Future<Output = Poll<Option<Response>>> {
        poll_fn(|context| match self.batch.poll_next(context) {
            Poll::Pending if self.write_buf.is_empty() && !self.stream.poll_readable(context) => {
                Poll::Pending
            }
            poll => Poll::Ready(poll),
        })
    }

    /// Waits for the next in-flight command. If it is slow, flushes earlier replies, and gives up if the client
    /// has left.
    async fn slow_response(&mut self) -> io::Result<Option<Response>> {
        self.departure.observe(&self.stream);
        let last_activity = self.stream.last_activity();
        tokio::select! {
            biased;
            response = self.batch.next() => return Ok(response),
            () = sleep_until(last_activity + MAX_FLUSH_DELAY) => {}
        }
        // Commands that are still buffered run, as in Redis, and so does the rest of a transaction. But a client
        // that has given up may be writing elsewhere. A broken connection fails again at the next write.
        if self.stream.try_write(&mut self.write_buf).is_err()
            && self.departure.has_given_up(&self.stream)
        {
            self.executor.input.expire();
        }
        if !(self.has_started_all && self.read_buf.is_empty()) {
            tokio::select! {
                biased;
                response = self.batch.next() => return Ok(response),
                () = self.departure.wait_for_give_up(&mut self.stream) => {}
            }
            self.executor.input.expire();
            return Ok(self.batch.next().await);
        }
        tokio::select! {
            biased;
            response = self.batch.next() => return Ok(response),
            () = self.departure.wait(&mut self.stream, self.api.config.request_timeout) => {}
        }
        self.batch = Batch::default();
        self.close_with_error(Failure::Indeterminate(departure::STOPPED.to_owned())).await?;
        Err(io::ErrorKind::ConnectionAborted.into())
    }

    async fn reply(&mut self, result: CommandResult) -> io::Result<()> {
        self.send(result.into()).await
    }

    /// Encodes a reply incrementally, flushing whenever the buffer is large. The reply's memory stays
    /// reserved until it is complete.
    async fn send(&mut self, Response { result, memory }: Response) -> io::Result<()> {
        // Many clients look for another node only after they have lost their connection.
        if matches!(result, Err(Failure::Refused(_) | Failure::Indeterminate(_)))
            && self.api.backend.service_level() == ServiceLevel::NoQuorum
        {
            self.start_draining();
        }
        let (mut next, mut stack) = (Some(result.unwrap_or_else(Failure::into_reply)), Vec::new());
        while let Some(reply) = next {
            match reply {
                // A large value is sent without copying it.
                Reply::Bulk(mut bytes)
                    if bytes.len() >= FLUSH_BYTES && (memory.is_some() || !stack.is_empty()) =>
                {
                    Reply::write_bulk_header(bytes.len(), &mut self.write_buf);
                    self.stall_tracker.set_holding(true);
                    while bytes.has_remaining() {
                        let before = bytes.len();
                        self.transfer(&mut bytes).await?;
                        self.spend((before - bytes.len()).min(FLUSH_BYTES)).await;
                    }
                    Reply::write_bulk_end(&mut self.write_buf);
                }
                reply => {
                    let before = self.write_buf.len();
                    stack.extend(reply.write_header(self.client.protocol, &mut self.write_buf));
                    self.steps += ARGUMENT_STEPS + self.write_buf.len() - before;
                }
            }
            if self.write_buf.len() >= FLUSH_BYTES {
                self.spend(0).await;
                self.stream.try_write(&mut self.write_buf)?;
                if self.write_buf.len() > self.api.config.max_unread_bytes || !self.try_reserve() {
                    self.stall_tracker.set_holding(memory.is_some() || self.reservation.is_some());
                    self.flush().await?;
                }
            }
            next = next_element(&mut stack);
        }
        self.stall_tracker.set_holding(self.reservation.is_some());
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        while !self.write_buf.is_empty() {
            self.transfer(&mut Bytes::new()).await?;
        }
        shrink(&mut self.write_buf, 2 * FLUSH_BYTES);
        Ok(())
    }

    /// Waits until part of the buffered replies and `value` is written, or more input arrives. Keeps driving
    /// in-flight commands, so that their timeouts don't pass.
    async fn transfer(&mut self, value: &mut Bytes) -> io::Result<()> {
        let read_ahead = self.can_read_ahead().then_some(&mut self.read_buf);
        let mut out = Buf::chain(&mut self.write_buf, value);
        let transfer = self.stream.transfer(&mut out, read_ahead);
        let event = self.batch.drive_until(transfer).await?;
        self.is_eof |= event == IoEvent::Eof;
        Ok(())
    }

    /// Whether to keep reading from a client that has unread replies.
    fn can_read_ahead(&mut self) -> bool {
        !self.is_eof
            && !self.stream.is_closing()
            && self.buffered_input() < self.api.config.max_unread_bytes
            && self.try_reserve()
    }

    /// Sends an error and closes the connection gracefully, so that the client receives it.
    async fn close_with_error(&mut self, failure: Failure) -> io::Result<()> {
        failure.into_reply().write(self.client.protocol, &mut self.write_buf);
        self.is_eof = true;
        self.close().await
    }

    /// Flushes the last replies and releases all memory, then drains the remaining input.
    async fn close(&mut self) -> io::Result<()> {
        self.flush().await?;
        (self.parser, self.read_buf) = (Parser::new(self.api.request_limits()), BytesMut::new());
        self.client = Client::new(self.client.id, Arc::clone(&self.client.node));
        self.release_memory();
        self.stream.shutdown_and_drain().await;
        Ok(())
    }

    /// The bytes of received requests that haven't been dispatched yet.
    fn buffered_input(&self) -> usize {
        self.parser.buffered_bytes() + self.read_buf.len()
    }

    /// The number of request and reply bytes beyond the per-connection allowance. An argument counts in full
    /// as soon as its length is known. Otherwise, clients with partial reservations could deadlock each
    /// other.
    fn excess_bytes(&self) -> usize {
        let next = self.buffered_input().max(self.parser.expected_bytes());
        let requests = self.client.transaction.bytes() + next;
        requests.saturating_sub(MAX_UNRESERVED_BYTES)
            + self.write_buf.len().saturating_sub(2 * FLUSH_BYTES)
    }

    /// Reserves memory for requests and replies. Returns whether there is enough.
    fn try_reserve(&mut self) -> bool {
        let excess = self.excess_bytes();
        if excess == 0 {
            return true;
        }
        if let Some(reservation) = &mut self.reservation {
            return reservation.grow_to(excess);
        }
        self.reservation = self.client.node.memory_share(&self.api.memory).try_reserve(excess);
        if self.reservation.is_some() {
            self.stall_tracker.set_holding(true);
        }
        self.reservation.is_some()
    }

    /// Like [`Self::try_reserve`], but waits for memory. Releases the current reservation first, so that
    /// waiting connections can't deadlock.
    async fn reserve(&mut self) -> bool {
        self.reservation = None;
        self.stall_tracker.set_holding(false);
        let buffered = self.client.transaction.bytes() + self.buffered_input();
        let memory = self.client.node.memory_share(&self.api.memory);
        let reserve =
            memory.reserve(buffered.saturating_sub(MAX_UNRESERVED_BYTES), self.excess_bytes());
        self.reservation = timeout(self.api.limits.head_timeout, reserve).await.ok().flatten();
        self.stall_tracker.set_holding(self.reservation.is_some());
        self.reservation.is_some()
    }
}

/// Returns the next element of the innermost unfinished array.
fn next_element(stack: &mut Vec<Elements>) -> Option<Reply> {
    loop {
        if let Some(element) = stack.last_mut()?.next() {
            return Some(element);
        }
        stack.pop();
    }
}

/// Frees an empty buffer whose allocation exceeds `max_bytes`.
fn shrink(buffer: &mut BytesMut, max_bytes: usize) {
    // `capacity()` would exclude consumed bytes, which are still allocated.
    if buffer.is_empty() && buffer.try_reclaim(max_bytes + 1) {
        *buffer = BytesMut::new();
    }
}

#[cfg(test)]
mod tests;
