//! Sends the rows of an update as one command, or in parts if they are too many for one (safety rule 24).

use std::sync::Arc;

use bytes::Bytes;
use stator_core::object::context::SealedContext;
use stator_core::object::{Container, ObjectKey, ObjectState};
use stator_core::protocol::request::{
    NewValue, Operation, Precedence, PutRequest, PutResponse, RequestError,
};
use stator_core::time::Stamp;
use stator_core::types::{
    Basis, Change, Command, Document, Edit, Head, MAX_COMMAND_BYTES, MAX_SMALL_MEMBERS, Receipt,
    Seen, member_value,
};

use super::{ROW_STEPS, UpdateOutcome, read_rows};
use crate::{Db, Error};

/// The size of the rows that were read above which an update is split, however little it writes. Replicas get whole rows.
const MAX_SEEN_BYTES: usize = 16 << 20;

type Row = (ObjectKey, Change);

/// Whether these members and values are written atomically.
pub(super) fn fits_one_command(names: &[Bytes], value_bytes: usize) -> bool {
    let name_bytes: usize = names.iter().map(Bytes::len).sum();
    names.len() <= MAX_SMALL_MEMBERS && name_bytes + value_bytes <= MAX_COMMAND_BYTES
}

/// Sends one command. The minting replica verifies `context`.
pub(super) async fn send(
    db: &Db<'_>,
    key: &ObjectKey,
    context: Option<SealedContext>,
    command: Command,
) -> Result<(PutResponse, Arc<Receipt>), Error> {
    let value = NewValue::Command(Box::new(command));
    let precedence = Precedence::Newest;
    let request = PutRequest { key: key.clone(), context, value, quorum: db.quorum, precedence };
    let mut ack = db.write_row(Operation::Put(Box::new(request))).await?;
    let receipt = ack.receipt.take().ok_or(Error::UnexpectedResponse)?;
    Ok((ack, receipt))
}

/// Writes the members of one update, and collects their old and new values.
pub(super) struct CommandWriter<'a> {
    db: &'a Db<'a>,
    key: &'a ObjectKey,
    container: Container,
    /// The head's change, which goes with the next part.
    pub(super) head: Option<Change>,
    pub(super) context: Option<SealedContext>,
    pub(super) basis: Basis,
    /// The head's floor: as it was read, or as the first part has left it.
    pub(super) floor: Stamp,
    /// The stamp of the first part, which all members get as their `since`.
    since: Stamp,
    /// The head as the first part has left it.
    written_head: Option<Seen>,
    /// Whether the head was that of such a collection. Otherwise, the members' old rows held no values.
    had_members: bool,
    before: Document,
    after: Document,
    /// The acknowledgement of the last part.
    ack: Option<PutResponse>,
}

impl<'a> CommandWriter<'a> {
    pub(super) fn new(
        db: &'a Db<'a>,
        key: &'a ObjectKey,
        container: Container,
        head: Option<Change>,
    ) -> Self {
        Self {
            db,
            key,
            container,
            head,
            context: None,
            basis: Basis::Checked,
            floor: Stamp::default(),
            since: Stamp::default(),
            written_head: None,
            had_members: true,
            before: Document::empty(container),
            after: Document::empty(container),
            ack: None,
        }
    }

    /// Writes rows in as many commands as they need.
    pub(super) async fn write_in_parts(
        &mut self,
        rows: impl Iterator<Item = Row>,
    ) -> Result<(), Error> {
        let mut part = Vec::new();
        let mut size = PartSize::default();
        for row in rows {
            let row_size = PartSize::of(&row);
            if !part.is_empty() && !size.has_room_for(row_size) {
                self.write_whole(std::mem::take(&mut part)).await?;
                size = PartSize::default();
            }
            size.add(row_size);
            part.push(row);
        }
        if part.is_empty() { Ok(()) } else { self.write_whole(part).await }
    }

    /// Writes rows in one command. After an earlier one, no failure counts as refused.
    pub(super) async fn write_whole(&mut self, mut rows: Vec<Row>) -> Result<(), Error> {
        self.db.budget.spend(rows.len() * (ROW_STEPS + self.key.key().as_bytes().len())).await;
        for (_, change) in &mut rows {
            change.head_stamps = Some((self.floor, self.since));
        }
        let adds_data = rows.iter().any(|(_, change)| change.bytes() > 0);
        let head = self.head.take().or_else(|| self.confirmation().filter(|_| adds_data));
        let read = head.as_ref().and_then(|head| head.seen.as_ref());
        let read = read.map(|seen| Seen { state: ObjectState::default(), ..*seen });
        let command = Command { head, members: rows, basis: self.basis, is_delete: false };
        let (ack, receipt) = if self.ack.is_none() {
            send(self.db, self.key, self.context.take(), command).await?
        } else {
            self.send_later_part(command).await.map_err(Error::after_write)?
        };
        if let (None, Some(read), Some(head)) = (&self.ack, read, &receipt.head) {
            self.written_head = Some(Seen { state: head.after.clone(), ..read });
        }
        self.record(&receipt);
        self.ack = Some(ack);
        Ok(())
    }

    /// The head's change for a later part. Without it, a delete between two parts would leave members in a collection
    /// that is marked as deleted.
    fn confirmation(&self) -> Option<Change> {
        let seen = Some(self.written_head.clone()?);
        let edits = vec![Edit::ConfirmHead(self.container, self.since)];
        Some(Change { seen, edits, ..Change::default() })
    }

    /// Rereads the rows and repeats the command once, after a refusal that may pass. The whole update can't be repeated,
    /// or an increment would count twice.
    async fn send_later_part(
        &self,
        mut command: Command,
    ) -> Result<(PutResponse, Arc<Receipt>), Error> {
        match send(self.db, self.key, None, command.clone()).await {
            Err(Error::Request(RequestError::LaterRound(_) | RequestError::Overloaded)) => {}
            result => return result,
        }
        let names = command.member_keys().filter_map(ObjectKey::member).map(|(_, name)| name);
        let names: Vec<Bytes> = names.collect();
        let (head, rows) = read_rows(self.db, self.key, self.container, &names).await?;
        let head = command.head.is_some().then(|| head.into_seen());
        for (change, read) in command.changes_mut().zip(head.into_iter().chain(rows)) {
            // Keep the original generation, since the change is based on the head that was read earlier.
            let generation = change.seen.as_ref().and_then(|seen| seen.generation);
            change.seen = Some(Seen { generation, ..read });
        }
        send(self.db, self.key, None, command).await
    }

    fn record(&mut self, receipt: &Receipt) {
        if let Some(head) = receipt.head.as_ref().filter(|_| self.ack.is_none()) {
            self.had_members =
                Head::from_state(&head.before).stored_container() == Some(self.container);
            self.floor = Head::floor_of(&head.after);
            self.since = receipt.stamp;
        }
        for row in &receipt.members {
            let Some((_, name)) = row.key.member() else { continue };
            if let Some(old) = member_value(&row.before, self.floor).filter(|_| self.had_members) {
                self.before.insert(name.clone(), old);
            }
            if let Some(new) = member_value(&row.after, self.floor) {
                self.after.insert(name, new);
            }
        }
    }

    pub(super) fn into_outcome(self) -> UpdateOutcome {
        let unless_empty = |members: Document| (!members.is_empty()).then_some(members);
        UpdateOutcome {
            before: unless_empty(self.before),
            after: unless_empty(self.after),
            ack: self.ack,
        }
    }
}

#[derive(Clone, Copy, Default)]
struct PartSize {
    rows: usize,
    written_bytes: usize,
    seen_bytes: usize,
}

impl PartSize {
    fn of((key, change): &Row) -> Self {
        let name_bytes = key.member().map_or(0, |(_, name)| name.len());
        let entries = change.seen.iter().flat_map(|seen| seen.state.entries());
        let seen_bytes = entries.map(|entry| entry.cell.bytes()).sum();
        Self { rows: 1, written_bytes: name_bytes + change.bytes(), seen_bytes }
    }

    const fn has_room_for(self, other: Self) -> bool {
        self.rows + other.rows <= MAX_SMALL_MEMBERS
            && self.written_bytes + other.written_bytes <= MAX_COMMAND_BYTES
            && self.seen_bytes + other.seen_bytes <= MAX_SEEN_BYTES
    }

    const fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.written_bytes += other.written_bytes;
        self.seen_bytes += other.seen_bytes;
    }
}
