//! Executes a late command. Each of its rows is judged by itself: a member may yield, and any refusal stops them all.

use std::sync::Arc;

use stator_core::object::{Cell, ObjectKey, ObjectState};
use stator_core::protocol::request::{ClientResult, NewValue, Operation, PutRequest, RequestError};
use stator_core::protocol::snapshot::MemberQuery;
use stator_core::quorum::QuorumSettings;
use stator_core::time::Stamp;
use stator_core::token::Token;
use stator_core::types::{Change, Command, Head, Seen};

use super::{Connection, InputGuard, Started, Step, cutoffs};
use crate::input::conflict::{Cutoffs, Effect, Verdict};

/// The result of judging a command's rows.
#[derive(Default)]
struct Judgement {
    /// The rows that others have written too.
    shared: Vec<Token>,
    /// No stamp up to here shows that the command was overtaken.
    known: Stamp,
}

impl InputGuard {
    pub(super) async fn write_late_command(
        &self,
        connection: &impl Connection,
        mut put: Box<PutRequest>,
        started: Started,
    ) -> ClientResult {
        let NewValue::Command(command) = &mut put.value else { unreachable!("no command") };
        let judged = command.members.iter().filter(|(_, change)| needs_judgement(change));
        let members = judged.map(|(key, _)| key.clone()).collect();
        let (head, rows) =
            self.read_rows(connection, &put.key, members, put.quorum, started).await?;
        let judgement = judge(connection, &put.key, command, &head, rows)?;
        self.set_max_stamp(connection, &mut put, judgement.known);

        let operation = Operation::Put(put);
        let timeout = self.time_left(connection, started);
        let started = Started::new(connection.instant(), &operation, timeout);
        self.admit(connection, &operation, started)?;
        let result = connection.send(Step::LateWrite, operation, timeout).await;
        let Ok(response) = &result else { return self.finish(connection, started, result) };
        self.record_write(connection, started, response, &judgement.shared);
        result
    }

    /// Reads the head, and the rows of these members.
    async fn read_rows(
        &self,
        connection: &impl Connection,
        key: &ObjectKey,
        members: Vec<ObjectKey>,
        quorum: QuorumSettings,
        Started { timeout, .. }: Started,
    ) -> Result<(ObjectState, Vec<Seen>), RequestError> {
        let query = (!members.is_empty()).then(|| Arc::new(MemberQuery::Named(members.clone())));
        let mut head = self.read(connection, key, query, quorum, timeout).await?;
        if let Some(rows) = head.take_seen_members() {
            return Ok((head.state, rows));
        }
        let mut rows = Vec::with_capacity(members.len());
        for member in &members {
            rows.push(self.read(connection, member, None, quorum, timeout).await?.into_seen());
        }
        Ok((head.state, rows))
    }
}

fn needs_judgement(change: &Change) -> bool {
    Effect::of_change(change) != Effect::Harmless
}

/// Removes the edits of the members that yield. `rows` are those of the members that need a judgement.
fn judge(
    connection: &impl Connection,
    key: &ObjectKey,
    command: &mut Command,
    head: &ObjectState,
    rows: Vec<Seen>,
) -> Result<Judgement, RequestError> {
    let mut judgement = Judgement { known: newest_overwrite(head), ..Judgement::default() };
    let floor = Head::floor_of(head);
    if let Some(change) = &command.head {
        match Effect::of_change(change).judge(head, cutoffs(connection, key)) {
            Verdict::Write => {}
            Verdict::WriteBeside => judgement.shared.push(key.token()),
            Verdict::Yield | Verdict::Refuse => return Err(RequestError::Expired),
        }
    }
    let is_first_part = command.head.as_ref().and_then(Change::inserted_container).is_some();
    if !is_first_part && command.changes().any(|change| follows_delete(change, head, floor)) {
        return Err(RequestError::Expired);
    }
    let judged = command.members.iter_mut().filter(|(_, change)| needs_judgement(change));
    for ((key, change), row) in judged.zip(rows) {
        let cutoffs = Cutoffs { floor: Some(floor), ..cutoffs(connection, key) };
        judgement.known = judgement.known.max(row.state.newest_stamp()).max(cutoffs.known_deletes);
        match Effect::of_change(change).judge(&row.state, cutoffs) {
            Verdict::Write => {}
            Verdict::WriteBeside => judgement.shared.push(key.token()),
            Verdict::Yield => {
                // The row is still sent, so that the write's quorums have the newer value.
                change.edits.clear();
                change.seen = Some(row);
            }
            Verdict::Refuse => return Err(RequestError::Expired),
        }
    }
    Ok(judgement)
}

/// The stamp of a head's newest delete or plain value. Insertions don't count: one of another member would lift the late
/// command above a removal that a round has collected.
fn newest_overwrite(head: &ObjectState) -> Stamp {
    let deletes = head.entries().iter().filter(|entry| entry.cell.is_delete());
    let puts = head.siblings().iter().map(|sibling| sibling.stamp);
    deletes.map(|entry| entry.stamp).chain(puts).max().unwrap_or_default()
}

/// Whether a later part of an insertion would bring back a collection that was deleted since the first part.
fn follows_delete(change: &Change, head: &ObjectState, floor: Stamp) -> bool {
    let Some((first_floor, since)) = change.head_stamps else { return false };
    let mut deletes = head.entries().iter().filter(|entry| matches!(entry.cell, Cell::Deleted(_)));
    change.bytes() > 0 && (floor > first_floor || deletes.any(|entry| entry.stamp > since))
}
