//! Decides for each operation of a request whether it may start, and executes late writes.

mod commands;

use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use stator_core::feature::Feature;
use stator_core::object::{Cell, ConflictRule, ObjectKey, ObjectState};
use stator_core::protocol::request::{
    ClientResult, GetResponse, NewValue, Operation, Precedence, PutRequest, PutResponse,
    RequestError, Response, StrongOutcome,
};
use stator_core::protocol::snapshot::MemberQuery;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::ring::view::View;
use stator_core::strong::{Condition, Refusal, Work};
use stator_core::time::{Instant, MAX_CLOCK_SKEW, MIN_FREEZE, Now, Stamp, WallTime};
use stator_core::token::Token;
use stator_core::types::{Change, Edit, Head};

use super::InputAge;
use super::conflict::{Cutoffs, Effect, Verdict};
use crate::bulk_delete::{is_time_in_doubt, stamp_cutoff};
use crate::db::PROBE_SHARE;
use crate::yielding;

/// A write that ends within this time of the last reply needs no record, since [`Cutoffs`] allow for it.
const UNRECORDED_TIME: Duration = Duration::from_millis(100);
/// A write that starts within this time of the last reply ends before its client gives up, which allows a second
/// more than the timeout.
const PROMPT_TIME: Duration = Duration::from_millis(500);

/// The connection on which a request has arrived, and the node behind it.
pub trait Connection: Sync {
    fn age(&self) -> impl DerefMut<Target = InputAge>;

    /// The time on the clock of [`Self::age`].
    fn instant(&self) -> Instant;

    fn wall_time(&self) -> WallTime;

    fn view(&self) -> Arc<View>;

    /// Reports a timeout to the requests that wait behind this one, if they have an age of their own.
    fn on_timeout(&self) {}

    fn send(
        &self,
        step: Step,
        operation: Operation,
        timeout: Duration,
    ) -> impl Future<Output = ClientResult> + Send;
}

/// Why the guard sends an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It is the client's own.
    Request,
    /// It reads the row of a late write. The client needs no permission for that.
    Check,
    /// It is the client's late write, which should follow its check closely.
    LateWrite,
    /// It makes the value durable that a late write yields to. The client needs no permission for that.
    Confirmation,
}

/// Guards the operations of one request.
#[derive(Debug)]
pub struct InputGuard {
    /// The silence after which the client may give up.
    request_timeout: Duration,
    /// Whether the request waits for its turn under overload, however long that takes.
    is_patient: bool,
    is_bulk_delete: AtomicBool,
    /// Whether the request finds out by itself which keys are newer.
    spares_newer_keys: AtomicBool,
    /// The object whose read has timed out, if nothing had before the read began.
    unread_object: Mutex<Option<Token>>,
}

/// An operation between [`InputGuard::start`] and [`InputGuard::end`].
#[derive(Debug)]
pub struct Running {
    started: Started,
    /// A copy of a write, which may have to be repeated.
    retry: Option<Operation>,
}

/// How an operation has ended.
#[derive(Debug)]
pub enum Ending {
    Done(ClientResult),
    /// This write has done nothing, and needs [`InputGuard::repeat`].
    Unsent(UnsentWrite),
}

/// A write that has waited in vain.
#[derive(Debug)]
pub enum UnsentWrite {
    /// Its turn didn't come within the timeout.
    Late(Operation),
    /// It has waited for a replica.
    Stalled(Operation),
}

/// The facts about an operation that are needed after it has ended.
#[derive(Clone, Copy, Debug)]
struct Started {
    at: Instant,
    timeout: Duration,
    row: Option<Token>,
    is_write: bool,
    is_probe: bool,
    /// The highest stamp that the write may get.
    max_stamp: Option<Stamp>,
}

impl Started {
    #[inline]
    fn new(at: Instant, operation: &Operation, timeout: Duration) -> Self {
        let row = operation.key().map(ObjectKey::token);
        Self { at, timeout, row, is_write: operation.is_write(), is_probe: false, max_stamp: None }
    }
}

impl InputGuard {
    pub const fn new(request_timeout: Duration) -> Self {
        Self {
            request_timeout,
            is_patient: false,
            is_bulk_delete: AtomicBool::new(false),
            spares_newer_keys: AtomicBool::new(false),
            unread_object: Mutex::new(None),
        }
    }

    /// Creates the guard of a command in a pipeline or a transaction.
    pub const fn patient(request_timeout: Duration) -> Self {
        let mut guard = Self::new(request_timeout);
        guard.is_patient = true;
        guard
    }

    /// Announces a [`BulkDelete`](crate::BulkDelete). That spares the keys that are written after its start, which
    /// is enough unless it starts late.
    pub fn start_bulk_delete(&self, connection: &impl Connection) {
        let now = connection.instant();
        let is_late = connection.age().waited(now) > self.request_timeout;
        self.is_bulk_delete.store(true, Ordering::Relaxed);
        self.spares_newer_keys.store(!is_late, Ordering::Relaxed);
    }

    /// Executes an operation, unless it could undo what its client has written after giving up.
    pub async fn execute(
        &self,
        connection: &impl Connection,
        mut operation: Operation,
        timeout: Duration,
    ) -> ClientResult {
        while let Some(running) = self.start(connection, &mut operation, timeout)? {
            let result = connection.send(Step::Request, operation, timeout).await;
            match self.end(connection, running, result) {
                Ending::Done(result) => return result,
                Ending::Unsent(UnsentWrite::Stalled(write)) => operation = write,
                Ending::Unsent(UnsentWrite::Late(write)) => {
                    operation = write;
                    break;
                }
            }
        }
        Box::pin(self.write_late(connection, operation, timeout)).await
    }

    /// Executes the write of an [`Ending::Unsent`].
    pub async fn repeat(
        &self,
        connection: &impl Connection,
        write: UnsentWrite,
        timeout: Duration,
    ) -> ClientResult {
        match write {
            UnsentWrite::Late(write) => self.write_late(connection, write, timeout).await,
            UnsentWrite::Stalled(write) => self.execute(connection, write, timeout).await,
        }
    }

    /// Decides whether an operation may be sent. Returns `None` for a late write, which needs [`Self::execute`].
    #[inline]
    pub fn start(
        &self,
        connection: &impl Connection,
        operation: &mut Operation,
        timeout: Duration,
    ) -> Result<Option<Running>, RequestError> {
        let mut started = Started::new(connection.instant(), operation, timeout);
        if !started.is_write {
            started.is_probe = self.is_probe(operation, timeout);
            return Ok(Some(Running { started, retry: None }));
        }
        let waited = self.admit(connection, operation, started)?;
        if waited > PROMPT_TIME && !self.spares_newer_keys.load(Ordering::Relaxed) {
            if waited > self.request_timeout.max(timeout) {
                return Ok(None);
            }
            started.max_stamp = self.limit_stamp(connection, operation, Stamp::default());
        }
        // A second attempt has waited already, so that a delete succeeds even if all reads are slow.
        if let Operation::Delete { is_bulk: false, reports_stall, .. } = operation {
            *reports_stall = waited < MIN_FREEZE;
        }
        Ok(Some(Running { started, retry: Some(operation.clone()) }))
    }

    /// Takes the result of an operation that [`Self::start`] has let through.
    #[inline]
    pub fn end(
        &self,
        connection: &impl Connection,
        running: Running,
        result: ClientResult,
    ) -> Ending {
        match (result, running.retry) {
            (Err(RequestError::Expired), Some(write)) if self.is_patient => {
                Ending::Unsent(UnsentWrite::Late(write))
            }
            (Err(RequestError::Stalled), Some(write)) => {
                record_stall(connection, running.started);
                Ending::Unsent(UnsentWrite::Stalled(write))
            }
            (result, _) => Ending::Done(self.finish(connection, running.started, result)),
        }
    }

    /// Whether the read is a short probe, whose request goes on if its primaries are silent.
    #[inline]
    fn is_probe(&self, operation: &Operation, timeout: Duration) -> bool {
        matches!(operation, Operation::Get { members: Some(members), quorum, .. }
            if members.is_all()
                && quorum.mode == Some(QuorumMode::Strict)
                && timeout <= self.request_timeout / PROBE_SHARE)
    }

    /// Refuses a write behind a timeout or a freeze. Otherwise, returns how long its client has waited.
    #[inline]
    fn admit(
        &self,
        connection: &impl Connection,
        operation: &Operation,
        started: Started,
    ) -> Result<Duration, RequestError> {
        let age = connection.age();
        match age.check(started.timeout) {
            Err(_) if self.is_blind_update(operation) => age.check_freezes(started.timeout)?,
            result => result?,
        }
        Ok(age.waited(started.at))
    }

    /// Whether the write is a typed update that goes on without its read (rule 24). Its request hasn't failed.
    fn is_blind_update(&self, operation: &Operation) -> bool {
        matches!(operation, Operation::Put(put)
            if matches!(put.value, NewValue::Typed(_) | NewValue::Command(_) | NewValue::Replacement)
                && *self.unread_object.lock() == Some(put.key.token().member_range().0))
    }

    /// Records an operation's stall or timeout, or the stamp of its write.
    #[inline]
    fn finish(
        &self,
        connection: &impl Connection,
        started: Started,
        result: ClientResult,
    ) -> ClientResult {
        record_stall(connection, started);
        match &result {
            Ok(response) if started.is_write => {
                self.record_write(connection, started, response, &[]);
            }
            Err(error) if error.is_timeout() || *error == RequestError::Expired => {
                self.record_timeout(connection, started);
            }
            _ => {}
        }
        result
    }

    #[cold]
    fn record_timeout(&self, connection: &impl Connection, started: Started) {
        let now = connection.instant();
        // A broken link to a replica gives the same errors, but at once.
        if now.since(started.at) < started.timeout * 3 / 4 || started.is_probe {
            return;
        }
        let first_timeout_at = connection.age().on_timeout(now);
        connection.on_timeout();
        if !started.is_write && started.at < first_timeout_at {
            *self.unread_object.lock() = started.row.map(|row| row.member_range().0);
        }
    }

    /// Records the stamps of the written rows, except for those in `shared`, which others have written too.
    fn record_write(
        &self,
        connection: &impl Connection,
        started: Started,
        response: &Response,
        shared: &[Token],
    ) {
        let now = connection.instant();
        let has_waited = connection.age().waited(now) > UNRECORDED_TIME;
        let Some(row) = started.row.filter(|_| has_waited) else { return };
        let newest_possible = cutoff(connection, now);
        if self.is_bulk_delete.load(Ordering::Relaxed) {
            return connection.age().own_writes.record_bulk_delete(newest_possible);
        }
        if let Response::Put(PutResponse { receipt: Some(receipt), .. }) = response {
            let edited = receipt.head.iter().chain(&receipt.members).filter(|row| row.is_edited);
            for row in edited.filter(|row| !shared.contains(&row.key.token())) {
                // A late field is dated back.
                let is_field = row.key.is_member() && !row.after.entries().is_empty();
                let stamp = if is_field { row.after.newest_stamp() } else { receipt.stamp };
                connection.age().own_writes.record(row.key.token(), stamp);
            }
            return;
        }
        let stamp = written_stamp(response).filter(|stamp| *stamp > Stamp::default());
        let stamp = stamp.or(started.max_stamp).unwrap_or(newest_possible);
        connection.age().own_writes.record(row, stamp);
    }

    /// Keeps a put's stamp below those of the writes that its client makes after giving up, but above `seen`. The put
    /// then loses to those writes, even if it is delayed or they are beyond a split.
    fn limit_stamp(
        &self,
        connection: &impl Connection,
        operation: &mut Operation,
        seen: Stamp,
    ) -> Option<Stamp> {
        let Operation::Put(put) = operation else { return None };
        let is_plain = matches!(put.value, NewValue::Value(_) | NewValue::Tombstone);
        if !is_plain || put.key.bucket().is_strong() || put.precedence == Precedence::AboveSeen {
            return None;
        }
        if connection.view().bucket(put.key.bucket()).fixed.conflicts == ConflictRule::Siblings {
            return None;
        }
        Some(self.set_max_stamp(connection, put, seen))
    }

    fn set_max_stamp(
        &self,
        connection: &impl Connection,
        put: &mut PutRequest,
        seen: Stamp,
    ) -> Stamp {
        let since = connection.age().wait().since;
        // A cutoff adds the skew again.
        let timeout = self.request_timeout.saturating_sub(MAX_CLOCK_SKEW);
        let timeout_end = cutoff(connection, since.after(timeout));
        let Cutoffs { known_deletes, arrived, .. } = cutoffs(connection, &put.key);
        let max_stamp = timeout_end.max(known_deletes).max(arrived).max(seen).next();
        put.precedence = yielding::limit(put.precedence, max_stamp);
        max_stamp
    }

    /// Executes a late write, unless a read shows that it would undo a newer one.
    async fn write_late(
        &self,
        connection: &impl Connection,
        mut operation: Operation,
        timeout: Duration,
    ) -> ClientResult {
        let started = Started::new(connection.instant(), &operation, timeout);
        self.admit(connection, &operation, started)?;
        if let Operation::Delete { reports_stall, .. } = &mut operation {
            *reports_stall = false;
        }
        let (key, quorum) = match &operation {
            Operation::Put(put) if matches!(put.value, NewValue::Command(_)) => {
                return self.write_late_command(connection, put.clone(), started).await;
            }
            Operation::Put(put) => (&put.key, put.quorum),
            Operation::Delete { key, quorum, .. } => (key, *quorum),
            Operation::Strong(request) => (&request.key, QuorumSettings::default()),
            _ => unreachable!("no other operation writes"),
        };
        // A typed update has read its rows too, but a large one did so seconds ago.
        if let Some((change, floor)) = member_change(&operation)
            && change.bytes() > 0
        {
            let head = self.read(connection, &key.head(), None, quorum, timeout).await?;
            // The member would bring back a collection that was deleted since the update wrote its head.
            if Head::from_state(&head.state).floor > floor {
                return Err(RequestError::Expired);
            }
        }
        let read = self.read(connection, key, None, quorum, timeout).await?;
        self.write_checked(connection, operation, &read, self.time_left(connection, started)).await
    }

    /// The timeout of a late write after its checks.
    fn time_left(&self, connection: &impl Connection, started: Started) -> Duration {
        let elapsed = connection.instant().since(started.at);
        if self.is_patient { started.timeout } else { started.timeout.saturating_sub(elapsed) }
    }

    /// Reads the row of a late write. If that fails, the write is refused.
    async fn read(
        &self,
        connection: &impl Connection,
        key: &ObjectKey,
        members: Option<Arc<MemberQuery>>,
        mut quorum: QuorumSettings,
        timeout: Duration,
    ) -> Result<GetResponse, RequestError> {
        loop {
            let members = members.clone();
            let get = Operation::Get { key: key.clone(), quorum, with_context: true, members };
            let started = Started::new(connection.instant(), &get, timeout);
            let result = connection.send(Step::Check, get, timeout).await;
            match self.finish(connection, Started { row: None, ..started }, result) {
                Ok(Response::Get(read)) => return Ok(*read),
                Ok(_) => unreachable!("a get is answered with a state"),
                // A write with `w=1` must work with one replica.
                Err(RequestError::NotEnoughReplicas { .. })
                    if quorum.r != Some(Level::One) && !key.bucket().is_strong() =>
                {
                    quorum.r = Some(Level::One);
                }
                // Any write replaces a damaged value.
                Err(RequestError::Damaged(_)) => return Ok(GetResponse::unwritten()),
                Err(error) if error.is_timeout() => return Err(RequestError::Expired),
                Err(error) => return Err(error),
            }
        }
    }

    /// Executes a late write whose row is `read`.
    async fn write_checked(
        &self,
        connection: &impl Connection,
        mut operation: Operation,
        read: &GetResponse,
        timeout: Duration,
    ) -> ClientResult {
        let mut started = Started::new(connection.instant(), &operation, timeout);
        self.admit(connection, &operation, started)?;
        let key = operation.key().expect("a write has a key");
        let view = connection.view();
        let effect = Effect::of(&operation, view.bucket(key.bucket()).fixed.conflicts);
        let floor = member_change(&operation).map(|(_, floor)| floor);
        match effect.judge(&read.state, Cutoffs { floor, ..cutoffs(connection, key) }) {
            Verdict::Write => {}
            Verdict::WriteBeside => {
                // With a record of this write, the next one would overlook those of the others.
                started.row = None;
            }
            Verdict::Yield if view.all_support(Feature::Regions) => {
                let confirmation = confirmation(&operation, read);
                let result = connection.send(Step::Confirmation, confirmation, timeout).await;
                return self.finish(connection, Started { row: None, ..started }, result);
            }
            Verdict::Yield | Verdict::Refuse => return Err(RequestError::Expired),
        }
        let is_pinned = effect != Effect::Harmless && pin(&mut operation, read);
        let seen = read.state.newest_stamp();
        started.max_stamp = match &mut operation {
            Operation::Put(put) if effect.yields_to_removal() => {
                Some(self.set_max_stamp(connection, put, seen))
            }
            operation => self.limit_stamp(connection, operation, seen),
        };
        let floor = floor_before_insertion(&operation, &read.state, connection.wall_time());
        match connection.send(Step::LateWrite, operation, timeout).await {
            // The collection was deleted between the check and this write of its head, which shows no member yet.
            Ok(Response::Put(put)) if floor.is_some_and(|floor| written_floor(&put) > floor) => {
                Err(RequestError::Expired)
            }
            Err(RequestError::Changed { .. }) if is_pinned => Err(RequestError::Expired),
            Ok(Response::Strong(response))
                if is_pinned
                    && matches!(
                        response.outcome,
                        StrongOutcome::Refused(Refusal::Condition, _)
                    ) =>
            {
                Err(RequestError::Expired)
            }
            result => self.finish(connection, started, result),
        }
    }
}

/// Treats a slow operation as timed out if its client has closed the connection meanwhile. The client's timeout may be
/// shorter than the node's.
#[inline]
fn record_stall(connection: &impl Connection, started: Started) {
    if !connection.age().is_closed() {
        return;
    }
    let now = connection.instant();
    if now.since(started.at) >= MIN_FREEZE {
        connection.age().on_timeout(now);
    }
}

/// The highest stamp that a write before `instant` can have.
fn cutoff(connection: &impl Connection, instant: Instant) -> Stamp {
    Stamp::at(stamp_cutoff(&connection.view(), now(connection), instant))
}

fn now(connection: &impl Connection) -> Now {
    Now { instant: connection.instant(), wall: connection.wall_time() }
}

fn cutoffs(connection: &impl Connection, key: &ObjectKey) -> Cutoffs {
    let wait = connection.age().wait();
    let own = connection.age().own_writes.newest(key.token());
    let known = cutoff(connection, wait.since.after(UNRECORDED_TIME)).max(own);
    let known_deletes = known.max(connection.age().own_writes.newest_bulk_delete());
    Cutoffs {
        known,
        known_deletes,
        arrived: cutoff(connection, wait.read_at.after(UNRECORDED_TIME)),
        now: cutoff(connection, connection.instant()),
        are_reliable: !is_time_in_doubt(&connection.view(), now(connection), wait.since),
        floor: None,
    }
}

/// For a write of a member, its change, and the floor of its collection when the update began.
fn member_change(operation: &Operation) -> Option<(&Change, Stamp)> {
    let Operation::Put(put) = operation else { return None };
    let NewValue::Typed(change) = &put.value else { return None };
    change.head_stamps.map(|(floor, _)| (&**change, floor))
}

/// For the write of a head that begins an insertion, the floor that it should leave unchanged. `None` if the write may
/// raise the floor itself, since it replaces a value or removes an expired one.
fn floor_before_insertion(
    operation: &Operation,
    row: &ObjectState,
    now: WallTime,
) -> Option<Stamp> {
    let Operation::Put(put) = operation else { return None };
    let NewValue::Typed(change) = &put.value else { return None };
    let head = Head::from_state(row);
    let may_expire = head.row_expiry(row).is_some_and(|at| at <= now.after(2 * MAX_CLOCK_SKEW));
    let is_insertion = matches!(change.edits[..], [Edit::Write(None, Cell::Head(_))]);
    (is_insertion && !(may_expire && head.has_any_value(row))).then_some(head.floor)
}

fn written_floor(put: &PutResponse) -> Stamp {
    let row = put.row.as_ref().and_then(|row| ObjectState::decode(row).ok());
    Head::from_state(&row.unwrap_or_default()).floor
}

/// Restricts a write to the state that was read, since others may write the row before it is minted. Returns whether
/// the write now fails if they do.
fn pin(operation: &mut Operation, read: &GetResponse) -> bool {
    let is_strong = operation.bucket().is_strong();
    match operation {
        // A context can't record how many increments were seen.
        Operation::Delete { key, quorum, .. } if read.state.entries().is_empty() => {
            *operation = Operation::Put(Box::new(PutRequest {
                key: key.clone(),
                context: read.context.clone(),
                value: NewValue::Tombstone,
                quorum: *quorum,
                precedence: Precedence::Newest,
            }));
            is_strong
        }
        Operation::Put(put) if is_strong => {
            put.context.clone_from(&read.context);
            true
        }
        Operation::Strong(request) if let Work::Write(write) = &request.work => {
            // The context replaces the condition, which therefore must hold for the state that was read.
            let holds = match write.condition {
                Condition::None => true,
                Condition::Exists => read.state.has_values(),
                _ => false,
            };
            request.context = read.context.clone().filter(|_| holds);
            holds
        }
        _ => false,
    }
}

/// The put that waits until the write's quorums have the newer value.
fn confirmation(write: &Operation, read: &GetResponse) -> Operation {
    let (key, quorum) = match write {
        Operation::Put(put) => (&put.key, put.quorum),
        Operation::Delete { key, quorum, .. } => (key, *quorum),
        _ => unreachable!("strong keys never yield"),
    };
    Operation::Put(Box::new(PutRequest {
        key: key.clone(),
        context: None,
        value: NewValue::Typed(Box::new(Change::confirmation(read.seen()))),
        quorum,
        precedence: Precedence::Newest,
    }))
}

/// The stamp that a write has got, if its response shows it.
fn written_stamp(response: &Response) -> Option<Stamp> {
    match response {
        Response::Put(put) => put.stamp(),
        Response::Strong(response) => match &response.outcome {
            StrongOutcome::State(state) => Some(Stamp::at(state.written_at)),
            // Nothing was written, so the key's last write must not count as the connection's own.
            _ => Some(Stamp::default().next()),
        },
        _ => None,
    }
}
