//! Replaces what an import has read, and nothing that was written since.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::{Conditions, Context, ObjectName, StoredObject, StoredValue};
use stator_core::object::BucketName;

use super::decision::{Conflict, Mode};
use crate::cluster::{Horizon, Reply};
use crate::writer::collection::{
    differences, into_members, is_one_request, is_typed, of_same_kind, outlasts_update,
};
use crate::writer::compare::{parse_context, strong_version};
use crate::writer::creation::{Creation, create};
use crate::writer::exclusive::{Exclusive, replace_exclusively};
use crate::writer::{Conditional, Marking, NewValues, Writer};

/// After this time, a write lies before the horizon of a read. A request rounds that by a second, and our clock may be off.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// Only a wrong clock asks for more.
const MAX_SETTLING_TIME: Duration = Duration::from_secs(10);
/// The margin of a typed write's horizon, if the object is that old. It covers a request that is delayed on its way.
const MAX_MARGIN: Duration = Duration::from_mins(1);

/// An object as the import has found it.
pub(super) struct Reading {
    pub(super) found: StoredObject,
    /// Precedes every write that the read has missed.
    horizon: Horizon,
    taken_at: SystemTime,
}

impl Reading {
    pub(super) async fn take(
        writer: &Writer,
        name: ObjectName<'_>,
        r: Option<u8>,
        source: &NewValues,
    ) -> Reply<Self> {
        let horizon = Horizon::before_read(&**writer.cluster());
        let taken_at = writer.cluster().now();
        Ok(Self { found: writer.read(name, r, &source.values).await?, horizon, taken_at })
    }

    /// How long to wait before reading again. A typed write tells other writers by the time, so it would be refused
    /// beside the version that an import has only just stored.
    pub(super) fn settling_time(
        &self,
        name: ObjectName<'_>,
        source: &NewValues,
        now: SystemTime,
    ) -> Option<Duration> {
        if !source.values.iter().any(is_typed) || BucketName::is_strong_name(name.bucket) {
            return None;
        }
        let rest = self.settled_at()?.duration_since(now).ok()?;
        Some(rest.min(MAX_SETTLING_TIME))
    }

    fn settled_at(&self) -> Option<SystemTime> {
        let stamp = parse_context(self.found.context.as_ref()?)?.stamp;
        Some(UNIX_EPOCH + Duration::from_millis(stamp.wall().as_millis()) + SETTLING_TIME)
    }

    /// Begins as early as the version that was found allows, since a node counts back from when the write arrives.
    fn typed_horizon(&self) -> Horizon {
        let age = self.settled_at().and_then(|time| self.taken_at.duration_since(time).ok());
        self.horizon.earlier(age.unwrap_or_default().min(MAX_MARGIN))
    }
}

/// A write that has been decided.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) bucket: &'a Bytes,
    pub(super) name: ObjectName<'a>,
    /// A typed value's expiry is a time, not a period.
    pub(super) source: &'a NewValues,
    pub(super) reading: &'a Reading,
}

/// The context of the new value, if a node has returned one.
type Sent = Result<Option<Context>, Conflict>;

impl Change<'_> {
    pub(super) async fn send(self, writer: &Writer, mode: Mode) -> Reply<Sent> {
        let Self { bucket, name, source, reading } = self;
        let found = &reading.found;
        let values = &source.values[..];
        if BucketName::is_strong_name(bucket) {
            let version = (mode != Mode::Overwrite).then(|| strong_version(found));
            let conditions = Conditions { version, fence: None };
            return Ok(match writer.write_if(name, values.first(), conditions).await? {
                Conditional::Done => Ok(None),
                Conditional::Refused { .. } => Err(Conflict::Changed),
            });
        }
        let context = found.context.as_ref();
        if mode == Mode::Overwrite {
            return writer.replace(name, values, context, Marking::Unmarked).await.map(Ok);
        }
        match (values, &found.values[..]) {
            ([value], []) if is_typed(value) => {
                return Box::pin(self.create_typed(writer, value)).await;
            }
            ([value], [old]) if is_typed(value) && outlasts_update(old, writer.cluster().now()) => {
                if let Some(sent) = Box::pin(self.update_members(writer, old, value)).await? {
                    return Ok(sent);
                }
            }
            _ => {}
        }
        let since =
            if values.iter().any(is_typed) { reading.typed_horizon() } else { reading.horizon };
        let outcome = replace_exclusively(writer, name, values, context, since).await?;
        Ok(with_conflict(outcome, is_one_request(values)))
    }

    /// Merges with a value that an application creates at the same time.
    async fn create_typed(self, writer: &Writer, value: &StoredValue) -> Reply<Sent> {
        let Reading { found, horizon, .. } = self.reading;
        let values = std::slice::from_ref(value);
        let writer = writer.yielding(*horizon);
        let creation = create(&writer, self.name, values, found.context.as_ref()).await?;
        Ok(if creation == Creation::Done { Ok(None) } else { Err(Conflict::Changed) })
    }

    /// Sends only the differences, since a put would also remove the members that others are adding. Returns `None` unless both
    /// values are collections of one kind.
    async fn update_members(
        self,
        writer: &Writer,
        old: &StoredValue,
        new: &StoredValue,
    ) -> Reply<Option<Sent>> {
        let Some((container, stored, wanted)) = of_same_kind(old, new) else { return Ok(None) };
        let updates = differences(container, stored, &into_members(wanted));
        let renews = new.expiry != old.expiry;
        let writer = writer.yielding(self.reading.typed_horizon().exclusive());
        let mut result = writer.update(self.name, &updates).await;
        if result.is_ok() && renews {
            result = writer.expire(self.name, new.expiry).await;
        }
        let requests = updates.len() + usize::from(renews);
        Ok(Some(with_conflict(Exclusive::of(result.map(|()| None))?, requests == 1)))
    }
}

fn with_conflict(outcome: Exclusive, is_one_request: bool) -> Sent {
    match outcome {
        Exclusive::Done(context) => Ok(context),
        Exclusive::Overtaken if is_one_request => Err(Conflict::Changed),
        Exclusive::Overtaken => Err(Conflict::Mixed),
    }
}
