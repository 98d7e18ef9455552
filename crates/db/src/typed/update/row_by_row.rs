//! Writes an update as releases before 0.4.0 do, until all members have the third data format (safety rule 29). It can go
//! once no release runs beside those.
//!
//! ```text
//! put the head -> put each member [-> confirm the head]
//! ```
//!
//! Readers see such an update in part, and a failure may leave a part of it.

use bytes::Bytes;
use futures_util::future::join_all;
use stator_core::object::{Cell, Container, Entry};
use stator_core::protocol::request::{Outcome, PutResponse};
use stator_core::time::Stamp;
use stator_core::types::{
    Change, Document, Edit, Head, Seen, Update, member_rank, member_value, rank_to_confirm,
};

use super::{CheckedUpdate, UpdateOutcome, Updater, check_replicas, put, written_row};
use crate::Error;
use crate::typed::{BATCH_SIZE, ROW_STEPS};

impl Updater<'_> {
    pub(super) async fn write_row_by_row(
        &self,
        checked: &CheckedUpdate<'_>,
    ) -> Result<UpdateOutcome, Error> {
        let CheckedUpdate { object, container, names, .. } = checked;
        let is_replace = matches!(self.update, Update::Set(_));
        if is_replace {
            check_replicas(object).await?;
        }
        let mut outcome = UpdateOutcome { before: checked.before.clone(), after: None, ack: None };
        let mut head_stamps = (object.head.floor, Stamp::default());
        let mut unconfirmed_head = None;
        let mut has_changed = false;
        if let Some(change) = &checked.head {
            let ack = put(self.db, self.key.clone(), change.clone()).await?;
            let state = written_row(&ack);
            head_stamps = (Head::from_state(&state).floor, state.newest_stamp());
            // A higher floor shows that the write has removed a value, such as an expired one. A new expiry also
            // applies to the members of other updates.
            let sets_expiry = |entry: &Entry| {
                matches!(entry.cell, Cell::Expiry(_)) && entry.stamp == head_stamps.1
            };
            has_changed = is_replace
                || matches!(change.edits[0], Edit::Write(_, Cell::Expiry(_)))
                || !change.keeps_rank
                || head_stamps.0 > object.head.floor
                || state.entries().iter().any(sets_expiry);
            unconfirmed_head = change.keeps_rank.then_some(state);
            outcome.ack = Some(ack);
        }
        let change_at = |index: usize| {
            let change = self.member_change(checked, index, head_stamps.0);
            (names[index].clone(), Change { head_stamps: Some(head_stamps), ..change })
        };
        let mut after = Document::empty(*container);
        let mut rank = Stamp::default();
        let on_ack = |name: &Bytes, reply: PutResponse| {
            let row = written_row(&reply);
            if let Some(value) = member_value(&row, head_stamps.0) {
                after.insert(name.clone(), value);
                rank = rank.max(member_rank(&row));
            }
            outcome.ack.get_or_insert(reply);
        };
        self.put_members(*container, (0..names.len()).map(change_at), has_changed, on_ack).await?;
        if let Some(head) = unconfirmed_head {
            let seen = Seen { state: head, ..object.reply.seen() };
            self.confirm_head(seen, *container, rank).await.map_err(Error::after_write)?;
        }
        Ok(UpdateOutcome { after: Some(after).filter(|after| !after.is_empty()), ..outcome })
    }

    /// Confirms the head if it needs that, once the members are written.
    async fn confirm_head(
        &self,
        head: Seen,
        container: Container,
        member_rank: Stamp,
    ) -> Result<(), Error> {
        let Some(rank) = rank_to_confirm(&head.state, container, member_rank) else {
            return Ok(());
        };
        let edits = vec![Edit::ConfirmHead(container, rank)];
        let change = Change { seen: Some(head), edits, ..Change::default() };
        let reply = put(self.db, self.key.clone(), change.clone()).await;
        self.retry_if_refused(self.key, &change, reply).await.map(drop)
    }

    /// Writes the member rows and passes each acknowledgement to `on_ack`. A failure counts as refused only
    /// if nothing visible has changed. `has_changed` says whether an earlier step changed something.
    async fn put_members(
        &self,
        container: Container,
        mut rows: impl Iterator<Item = (Bytes, Change)>,
        mut has_changed: bool,
        mut on_ack: impl FnMut(&Bytes, PutResponse),
    ) -> Result<(), Error> {
        loop {
            let with_key = |(name, change): (Bytes, _)| {
                (name.clone(), self.key.member_key(container, &name), change)
            };
            let batch: Vec<_> = rows.by_ref().take(BATCH_SIZE).map(with_key).collect();
            if batch.is_empty() {
                return Ok(());
            }
            self.db.budget.spend(batch.len() * (ROW_STEPS + self.key.key().as_bytes().len())).await;
            let puts =
                batch.iter().map(|(_, key, change)| put(self.db, key.clone(), change.clone()));
            let mut failure = None;
            for ((name, key, change), reply) in batch.iter().zip(join_all(puts).await) {
                match self.retry_if_refused(key, change, reply).await {
                    Ok(reply) => {
                        has_changed = true;
                        on_ack(name, reply);
                    }
                    Err(error) => {
                        has_changed |= error.outcome() == Outcome::Indeterminate;
                        failure = Some(error);
                    }
                }
            }
            if let Some(error) = failure {
                return Err(if has_changed { error.after_write() } else { error });
            }
        }
    }
}
