//! Replaces a whole set or map, and removes the source of a rename (safety rule 24).
//!
//! | old value | new members fit one command | they don't |
//! | --- | --- | --- |
//! | none, or a small collection of that type | one command, which also removes the members that were read | the new members in parts, then that removal |
//! | a large collection of that type | one command, with a floor | the new members in parts, then the floor |
//! | any other | one command, with a floor | the floor with the first part |
//! | any of that type, if a context's members are not listed, or are damaged | one command, then the context's floor | the new members in parts, then that floor |
//!
//! So a member of both the old and the new collection is never missing.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_core::object::context::{Context, SealedContext};
use stator_core::object::{Cell, ConflictRule, Container, ObjectKey, ObjectState};
use stator_core::protocol::request::{GetResponse, PutResponse, RequestError};
use stator_core::protocol::snapshot::MemberQuery;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_core::time::WallTime;
use stator_core::types::{
    Change, Command, Deletion, Document, Edit, Head, Removal, RemovalPlan, Seen, TypeError, Update,
};

use super::command::{self, CommandWriter, fits_one_command};
use super::update::{check_members, member_names, row_bytes, row_change};
use super::{UpdateOutcome, put, retry};
use crate::{Db, Error};

/// Replaces any value with a set or map. Returns `None` if that is empty, and the old value needs a floor.
pub(super) async fn replace(
    db: &Db<'_>,
    key: &ObjectKey,
    document: &Document,
    expires_at: Option<WallTime>,
) -> Result<Option<UpdateOutcome>, Error> {
    Replacement::new(db, key, document, expires_at).await?.run().await
}

/// Replaces the members that a context has seen, or with last-write-wins, all. Returns `None` if the context's floor
/// must come first, as when the type changes.
pub(crate) async fn replace_seen(
    db: &Db<'_>,
    key: &ObjectKey,
    document: &Document,
    expires_at: Option<WallTime>,
    context: &SealedContext,
) -> Result<Option<PutResponse>, Error> {
    let has_siblings =
        db.node.view().bucket(key.bucket()).fixed.conflicts == ConflictRule::Siblings;
    // The minting replica verifies it.
    let seen = context.parse_unverified();
    if !db.has_commands() || has_siblings && seen.is_none() {
        return Ok(None);
    }
    let mut replacement = Replacement::new(db, key, document, expires_at).await?;
    if !replacement.adds_data() {
        return Ok(None);
    }
    db.prepare_update(key, &replacement.update).await?;
    replacement.context = Some(context.clone());
    replacement.seen = seen.filter(|_| has_siblings);
    match replacement.run().await {
        Err(Error::Request(RequestError::Damaged(_))) => Ok(None),
        result => Ok(result?.and_then(|outcome| outcome.ack)),
    }
}

/// Sends the command of a [`Removal`] that follows another write. It never fails as a stale read: for example, a rename
/// would then copy again, and replace what others have written to the target meanwhile.
pub(crate) async fn finish_with_removal(
    db: &Db<'_>,
    key: &ObjectKey,
    mut command: Command,
) -> Result<(), Error> {
    let mut result = command::send(db, key, None, command.clone()).await;
    if result.as_ref().is_err_and(Error::is_stale_read) {
        // The edits name what they remove, so any newer head will do.
        let read = db.get_row(key.clone()).await?;
        for seen in command.head.iter_mut().filter_map(|head| head.seen.as_mut()) {
            *seen = Seen { generation: seen.generation, ..read.seen() };
        }
        result = command::send(db, key, None, command).await;
    }
    result.map(drop).map_err(Error::after_write)
}

struct Replacement<'a> {
    db: &'a Db<'a>,
    key: &'a ObjectKey,
    container: Container,
    /// Adds the new members.
    update: Update,
    names: Vec<Bytes>,
    value_bytes: usize,
    expires_at: Option<WallTime>,
    context: Option<SealedContext>,
    /// The context, if only the members that it has seen are replaced.
    seen: Option<Context>,
}

/// How the old value goes.
enum OldValue {
    /// With these rows.
    Exact(Deletion, Vec<(ObjectKey, Change)>),
    FloorFirst,
    /// The floor comes after the new members, at the newest stamp that the context or the read has seen.
    FloorLast,
}

impl<'a> Replacement<'a> {
    async fn new(
        db: &'a Db<'a>,
        key: &'a ObjectKey,
        document: &Document,
        expires_at: Option<WallTime>,
    ) -> Result<Self, Error> {
        let container = document.kind().container().expect("only collections are replaced here");
        let update = Update::with_members_of(document.clone());
        let names = member_names(&update);
        let value_bytes = check_members(db, key, &update)?;
        db.budget.reserve(row_bytes(container, &names, value_bytes)).await?;
        let context = None;
        Ok(Self { db, key, container, update, names, value_bytes, expires_at, context, seen: None })
    }

    /// An empty collection is no value, and neither is a field that is one.
    const fn adds_data(&self) -> bool {
        self.value_bytes > 0
    }

    async fn run(&self) -> Result<Option<UpdateOutcome>, Error> {
        match retry(|| self.attempt()).await {
            // A member was lost on the only replica. The floor drops it.
            Err(Error::Request(RequestError::Damaged(_))) if self.seen.is_none() => {
                let read = self.db.get_row(self.key.clone()).await?;
                put(self.db, self.key.clone(), Change::delete(read.into_seen())).await?;
                retry(|| self.attempt()).await.map_err(Error::after_write)
            }
            result => result,
        }
    }

    async fn attempt(&self) -> Result<Option<UpdateOutcome>, Error> {
        let scope = self.db.budget.scope();
        let reader = self.db.with_budget(&scope);
        let mut read = self.read(&reader, None).await?;
        let mut plan = self.plan(&read, self.seen.as_ref());
        if matches!(plan, RemovalPlan::Behind)
            && let Some(mut context) = self.seen.clone()
        {
            let region = self.db.node.view().distant_source(Some(&context));
            if let Some(region) = region {
                let query = MemberQuery::AllIn(region);
                if let Ok(read) = self.read_members(&reader.probe(), Some(Level::All), query).await
                {
                    read.unlist_changed(&mut context);
                }
            }
            read = self.read(&reader, region.is_none().then_some(Level::All)).await?;
            plan = self.plan(&read, Some(&context));
        }
        if matches!(plan, RemovalPlan::Behind) {
            return Err(TypeError::Unsure.into());
        }
        let Some(old) = self.choose(&read, plan) else { return Ok(None) };
        match self.write(&read, old).await {
            // Another client has written another type since the read.
            Err(Error::Request(RequestError::Type(TypeError::WrongType { .. }))) => {
                Err(TypeError::Unsure.into())
            }
            result => result.map(Some),
        }
    }

    /// Reads all members from primaries. If too few of them respond, the head is enough for a floor. But that would also
    /// remove members which a context doesn't list, so one primary must do then.
    async fn read(&self, db: &Db<'_>, r: Option<Level>) -> Result<GetResponse, Error> {
        let may_ask_fewer = r.is_some() || db.uses_fallbacks(self.key.bucket());
        let reader = if may_ask_fewer { db.probe() } else { db.clone() };
        let lists_members = self.seen.as_ref().is_some_and(|seen| seen.members.is_some());
        match self.read_members(&reader, r, MemberQuery::All).await {
            Err(error) if !may_ask_fewer || !error.is_unavailable() => Err(error),
            Err(_) if !lists_members => db.get_row(self.key.clone()).await,
            Err(_) => {
                self.read_members(&db.before_write(), r.or(Some(Level::One)), MemberQuery::All)
                    .await
            }
            result => result,
        }
    }

    async fn read_members(
        &self,
        db: &Db<'_>,
        r: Option<Level>,
        query: MemberQuery,
    ) -> Result<GetResponse, Error> {
        let r = r.or(db.quorum.r);
        let strict = QuorumSettings { r, mode: Some(QuorumMode::Strict), ..db.quorum };
        db.clone().with_quorum(strict).get_rows(self.key.clone(), Some(query)).await
    }

    fn plan(&self, read: &GetResponse, context: Option<&Context>) -> RemovalPlan {
        read.plan_removal(context, &self.db.node.view(), self.db.now())
    }

    /// Returns `None` if the caller must set the floor.
    fn choose(&self, read: &GetResponse, plan: RemovalPlan) -> Option<OldValue> {
        if let RemovalPlan::Exact(removal) = plan
            && removal.deletion.container == self.container
        {
            return Some(OldValue::Exact(removal.deletion, removal.members));
        }
        if !self.adds_data() {
            return None;
        }
        let head = Head::from_state(&read.state);
        let is_same_type = Removal::new(read.seen(), self.db.now())
            .is_some_and(|removal| removal.deletion.container == self.container);
        let is_missing = !head.has_any_value(&read.state) && !read.state.may_have_members();
        if self.seen.is_some() {
            return (is_same_type || is_missing).then_some(OldValue::FloorLast);
        }
        Some(if is_missing {
            OldValue::Exact(self.deletion(read, false), Vec::new())
        } else if is_same_type && !fits_one_command(&self.names, self.value_bytes) {
            OldValue::FloorLast
        } else {
            OldValue::FloorFirst
        })
    }

    fn deletion(&self, read: &GetResponse, spares_members: bool) -> Deletion {
        let covered = self.seen.as_ref().map_or(read.state.vector(), |seen| &seen.vector).clone();
        Deletion { container: self.container, covered, spares_members }
    }

    async fn write(&self, read: &GetResponse, old: OldValue) -> Result<UpdateOutcome, Error> {
        let ends_with_floor = matches!(old, OldValue::FloorLast);
        let (first_edit, mut removed) = match old {
            OldValue::Exact(deletion, rows) => (Edit::Delete(Box::new(deletion)), rows),
            OldValue::FloorFirst => (Edit::Clear(None), Vec::new()),
            OldValue::FloorLast => (Edit::Delete(Box::new(self.deletion(read, true))), Vec::new()),
        };
        let is_replaced = |key: &ObjectKey| {
            key.member().is_some_and(|(container, name)| {
                container == self.container && self.names.binary_search(&name).is_ok()
            })
        };
        removed.retain(|(key, _)| !is_replaced(key));
        let mut head =
            Change { seen: Some(read.seen()), edits: vec![first_edit], ..Change::default() };
        if self.adds_data() {
            head.edits.push(Edit::Write(None, Cell::Head(self.container)));
            head.expires_at = self.expires_at;
            head.keeps_rank = true;
        }
        let mut writer = CommandWriter::new(self.db, self.key, self.container, Some(head));
        writer.context.clone_from(&self.context);
        writer.floor = Head::floor_of(&read.state);
        let old_rows: BTreeMap<&ObjectKey, &ObjectState> =
            read.member_rows().into_iter().flatten().collect();
        let row_at = |index: usize| {
            let name = &self.names[index];
            let key = self.key.member_key(self.container, name);
            let state = old_rows.get(&key).copied().cloned().unwrap_or_default();
            let seen = Some(Seen { round: read.round.0, generation: read.generation, state });
            (key, Change { seen, ..row_change(&self.update, name) })
        };
        let new_rows = (0..self.names.len()).map(row_at);
        if fits_one_command(&self.names, self.value_bytes) {
            writer.write_whole(new_rows.chain(std::mem::take(&mut removed)).collect()).await?;
        } else {
            writer.write_in_parts(new_rows).await?;
        }
        if ends_with_floor {
            let floor = self.seen.as_ref().map_or(read.state.newest_stamp(), |seen| seen.stamp);
            let seen = Some(Seen { generation: read.generation, ..Seen::default() });
            let edits = vec![Edit::RaiseFloor(floor)];
            writer.head = Some(Change { seen, edits, ..Change::default() });
        }
        if ends_with_floor || removed.iter().any(|(_, change)| !change.edits.is_empty()) {
            writer.write_whole(removed).await?;
        }
        Ok(UpdateOutcome { before: None, ..writer.into_outcome() })
    }
}
