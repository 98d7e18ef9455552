//! Objects that are there before anything is measured, and reading back what must be there.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use stator_client::{ClientError, Fetched, NewObject, ObjectName};

use crate::BoxError;
use crate::cluster::{AGREES_WITHIN, clients};
use crate::harness::Cluster;
use crate::report::Report;
use crate::values::Values;
use crate::way::Way;

/// Requests under way at a time.
const AT_ONCE: usize = 64;
/// How often a request is tried again, and how long after it failed.
const TRIES: u32 = 40;
const AGAIN: Duration = Duration::from_millis(100);
/// Progress is printed each time this many objects have been written.
const TOLD_EVERY: u64 = 100_000;

/// The bucket that is filled.
pub(crate) const BUCKET: &[u8] = b"measured";

pub(crate) fn key(number: u64) -> String {
    format!("object/{number:09}")
}

/// Something that was acknowledged: one of the object's values must have one of these numbers.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) key: String,
    pub(crate) numbers: RangeInclusive<u64>,
}

/// Stores each of `count` objects, with the value of its number, on all of its replicas. Returns the way
/// through a balancer that it has taken.
pub(crate) async fn fill(
    cluster: &Cluster,
    count: u64,
    values: Values,
    report: &mut Report,
) -> Result<Way, BoxError> {
    let way = Way::balanced(clients(cluster));
    let begun = Instant::now();
    report.progress(&format!("storing {count} objects of {} bytes", values.len()));
    let put = async |number| {
        if number > 0 && number % TOLD_EVERY == 0 {
            report.progress(&format!("{number} of {count}"));
        }
        let key = key(number);
        let name = ObjectName { bucket: BUCKET, key: key.as_bytes() };
        let object = NewObject { value: values.of(number), ..NewObject::default() };
        patiently(async || way.put(name, &object, None).await).await.map(drop)
    };
    stream::iter(0..count).map(Ok).try_for_each_concurrent(AT_ONCE, put).await?;
    report.count("objects", count);
    report.count("value_bytes", values.len() as u64);
    report.seconds("loading", begun.elapsed());
    cluster.converge(AGREES_WITHIN)?;
    Ok(way)
}

/// What [`fill`] has stored.
pub(crate) fn filled(count: u64) -> impl Iterator<Item = Stored> {
    (0..count).map(|number| Stored { key: key(number), numbers: number..=number })
}

/// Reads everything back, and judges whether it is there as it was written.
pub(crate) async fn read_back(
    way: &Way,
    stored: impl Iterator<Item = Stored>,
    values: Values,
    report: &mut Report,
) -> Result<(), BoxError> {
    report.progress("reading back what was acknowledged");
    let read = async |Stored { key, numbers }| {
        let name = ObjectName { bucket: BUCKET, key: key.as_bytes() };
        let found = match patiently(async || way.get(name).await).await? {
            Fetched::NotFound { .. } => Vec::new(),
            Fetched::Object(object) => vec![object.value],
            Fetched::Siblings(all) => all.siblings.into_iter().map(|each| each.value).collect(),
        };
        let found: Vec<_> = found.iter().map(|value| values.number(value)).collect();
        let is_there = found.iter().flatten().any(|number| numbers.contains(number));
        Ok::<_, ClientError>((!is_there, found.contains(&None)))
    };
    let mut reading = stream::iter(stored).map(read).buffer_unordered(AT_ONCE);
    let (mut all, mut missing, mut wrong) = (0, 0, 0);
    while let Some((is_missing, is_wrong)) = reading.try_next().await? {
        all += 1;
        missing += u64::from(is_missing);
        wrong += u64::from(is_wrong);
    }
    report.count("objects_read_back", all);
    report.count("acknowledged_puts_missing", missing);
    report.must(missing == 0, "the last acknowledged put of every object is there");
    report.must(wrong == 0, "every value that is read was written so, byte for byte");
    Ok(())
}

/// Asks again if there is no answer, as while a node starts.
async fn patiently<T>(
    mut ask: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    for _ in 0..TRIES {
        if let Ok(answer) = ask().await {
            return Ok(answer);
        }
        tokio::time::sleep(AGAIN).await;
    }
    ask().await
}
