//! Applies one key's state to the target.

use std::time::SystemTime;

use bytes::Bytes;
use stator_client::types::Update;
use stator_client::{ClientError, Conditions, Context, ObjectName, StoredObject, StoredValue};
use stator_core::object::BucketName;

use super::decision::{Decision, decide, write_time};
use super::journal::Entry;
use crate::cluster::{Horizon, Remote};
use crate::writer::collection::{
    differences, into_members, is_typed, of_same_kind, outlasts_update,
};
use crate::writer::compare::strong_version;
use crate::writer::exclusive::{Exclusive, replace_exclusively};
use crate::writer::{Conditional, Marking, NewValues, Writer};

/// A state of the source, with the copy's record of its key.
pub(super) struct KeyChange {
    pub(super) key: Bytes,
    pub(super) object: NewValues,
    /// The source's fence, or 0.
    pub(super) fence: u64,
    pub(super) entry: Option<Entry>,
    /// Whether applications may use the target.
    pub(super) is_in_use: bool,
}

impl KeyChange {
    /// The time at which to judge the entry.
    pub(super) fn time(&self, now: SystemTime) -> SystemTime {
        if self.is_in_use { write_time(&self.object.values, now) } else { now }
    }
}

pub(super) struct Target {
    pub(super) client: Remote,
    pub(super) writer: Writer,
    pub(super) bucket: Bytes,
    /// Set if the target's own `r` could miss the copy's last write.
    pub(super) read_quorum: Option<u8>,
    pub(super) overwrite: bool,
}

/// A decision, and the target's state that it rests on.
pub(super) struct Plan {
    decision: Decision,
    existing: StoredObject,
    needs_fence: bool,
    /// Precedes every write that `existing` may lack.
    horizon: Horizon,
    /// Covers the value that was written.
    context: Option<Context>,
}

impl Plan {
    pub(super) fn writes(&self) -> bool {
        match self.decision {
            Decision::Replace | Decision::Delete => true,
            Decision::Equal => self.needs_fence,
            Decision::Keep | Decision::Conflict | Decision::FenceBlocked => false,
        }
    }
}

impl Target {
    pub(super) async fn plan(&self, change: &KeyChange) -> Result<Plan, ClientError> {
        let name = ObjectName { bucket: &self.bucket, key: &change.key };
        let horizon = Horizon::before_read(&*self.client);
        let existing = self.writer.read(name, self.read_quorum, &change.object.values).await?;
        let (entry, values) = (change.entry.as_ref(), &change.object.values);
        let decision =
            decide(entry, values, &existing.values, self.overwrite, change.time(self.client.now()));
        let needs_fence = change.fence > 0
            && self.writer.request(|| self.client.tokens(name)).await?.fence < change.fence;
        let decision = if needs_fence && decision == Decision::Keep {
            Decision::FenceBlocked
        } else {
            decision
        };
        Ok(Plan { decision, existing, needs_fence, horizon, context: None })
    }

    /// Returns the decision of an executed plan, and the key's new entry.
    pub(super) async fn finish(
        &self,
        change: &KeyChange,
        plan: Plan,
    ) -> Result<(Decision, Option<Entry>), ClientError> {
        if !plan.writes() && plan.decision != Decision::Equal {
            // Without a value in the source, there is nothing that could undo a delete.
            let is_contested = change.is_in_use && !change.object.values.is_empty();
            let target = if is_contested { &plan.existing.values[..] } else { &[] };
            return Ok((plan.decision, Entry::with_foreign(change.entry.clone(), target)));
        }
        let (name, values) =
            (ObjectName { bucket: &self.bucket, key: &change.key }, &change.object.values);
        let stored = if plan.writes() && !values.is_empty() {
            self.writer
                .read_back(name, self.read_quorum, &change.object, plan.context.as_ref())
                .await?
        } else {
            plan.existing.values
        };
        // A deleted key keeps an entry: its delete may come again, after the application has reused the key.
        let now = self.client.now();
        let entry = Entry::new(values, &stored).with_past_expiry(change.entry.as_ref(), now);
        // The application may have deleted a collection between two of the copy's requests, leaving only the later members.
        let is_damaged = change.is_in_use && entry.is_incomplete(values, now);
        Ok((if is_damaged { Decision::Conflict } else { plan.decision }, Some(entry)))
    }

    /// The changed members, if both values are collections of one kind. A replacement would empty the collection
    /// for a moment. But it needs no read, so it remains the choice if the target's `r` could miss a member.
    fn member_updates(&self, new: &[StoredValue], old: &[StoredValue]) -> Option<Vec<Update>> {
        let ([old], [new], None) = (old, new, self.read_quorum) else { return None };
        if !outlasts_update(old, self.client.now()) {
            return None;
        }
        let (container, old, new) = of_same_kind(old, new)?;
        Some(differences(container, old, &into_members(new)))
    }

    /// Replaces what the plan has found. Returns `false` if a node has refused that, because the key has changed since.
    pub(super) async fn execute(
        &self,
        change: &KeyChange,
        plan: &mut Plan,
    ) -> Result<bool, ClientError> {
        let writer = &self.writer;
        let name = ObjectName { bucket: &self.bucket, key: &change.key };
        let object = &change.object;
        let existing = &plan.existing;
        let context = existing.context.as_ref();
        if BucketName::is_strong_name(name.bucket) {
            let fence = plan.needs_fence.then_some(change.fence);
            let conditions = Conditions { version: Some(strong_version(existing)), fence };
            return Ok(writer.write_if(name, object.values.first(), conditions).await?
                == Conditional::Done);
        }
        if object.values.is_empty() {
            writer.request(|| self.client.delete(name, context)).await?;
        } else if !self.overwrite && !object.values.iter().any(is_typed) {
            match replace_exclusively(writer, name, &object.values, context, plan.horizon).await? {
                Exclusive::Done(context) => plan.context = context,
                Exclusive::Overtaken => return Ok(false),
            }
        } else if let Some(updates) = self.member_updates(&object.values, &existing.values) {
            writer.update(name, &updates).await?;
            if object.values[0].expiry != existing.values[0].expiry {
                writer.expire(name, object.values[0].expiry).await?;
            }
        } else {
            plan.context = writer.replace(name, &object.values, context, Marking::Unmarked).await?;
        }
        Ok(true)
    }
}
