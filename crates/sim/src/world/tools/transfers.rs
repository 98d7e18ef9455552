//! The episodes of import and export.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures_util::future::join;
use futures_util::{StreamExt, TryStreamExt, stream};
use stator_client::{StoredObject, StoredValue};
use stator_tool::cluster::Remote;
use stator_tool::export::{self, Extent};
use stator_tool::failure::Failure;
use stator_tool::import::{Buckets, Importer, Mode, Object, Options, Origin, StoreError, Totals};
use stator_tool::pipeline;
use stator_tool::selector::Selector;

use super::application::{Application, Calls, Expectation, Item, KEYS};
use super::episodes::{Episode, JOBS, Silent};
use super::storage::ImportJournal;
use crate::rng::Chance;

/// The objects of an import, with their items.
type Source = BTreeMap<&'static str, (Vec<Item>, Vec<StoredValue>)>;

/// A drop of the bucket in the middle of an import.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BucketDrop {
    None,
    Planned,
    /// It was requested, and may still take effect.
    Unknown,
}

/// Runs an import as its command does, and calls `midway` after the first two objects. The totals have the exit status.
pub(in crate::world) async fn import(
    cluster: &Remote,
    (journal, mode): (&ImportJournal, Mode),
    mut objects: Vec<Object>,
    midway: impl Future<Output = ()>,
) -> Result<Totals, Failure> {
    let journals = Box::new(journal.clone());
    let options =
        Options { jobs: JOBS, mode, buckets: Buckets::One, origin: Origin::File, journals };
    let importer = Importer::new(cluster, options, &Silent);
    let store = async |objects: Vec<Object>| {
        let tasks = stream::iter(objects).map(|object| importer.store(object));
        pipeline::run(tasks, JOBS).collect::<Vec<_>>().await
    };
    let rest = objects.split_off(objects.len().min(2));
    let mut results = store(objects).await;
    midway.await;
    results.extend(store(rest).await);
    let mut totals = Totals::default();
    let mut ending = Ok(());
    for result in results {
        match result {
            Ok(outcome) => totals.add(&outcome),
            Err(StoreError::Fatal(failure)) => ending = Err(failure),
            Err(error) => totals.add_failure(&error),
        }
    }
    importer.finish(&mut totals, ending).await.map(|()| totals)
}

fn any_source(episode: &Episode, target: &Application) -> Source {
    let keys = KEYS.into_iter().filter(|_| episode.terminal.rng().roll(Chance::percent(70)));
    keys.map(|key| (key, target.new_object(key))).collect()
}

fn objects(source: &Source, target: &Application) -> Vec<Object> {
    let object = |(key, (_, values)): (&&'static str, &(_, Vec<StoredValue>))| Object {
        bucket: target.bucket.as_bytes().clone(),
        key: (*key).into(),
        values: values.clone(),
        version: None,
    };
    source.iter().map(object).collect()
}

/// An import that exits with 0 has stored its whole source. A later one replaces only its objects: whatever its status, it
/// undoes nothing that the application has done since.
pub(super) async fn import_twice(episode: &Episode) -> Option<()> {
    let target = episode.create("target", episode.overlapping(), None).await?;
    let mut mode = Mode::Report;
    if episode.terminal.rng().roll(Chance::percent(50)) {
        target.work(10, Calls::Any).await;
        mode = Mode::Overwrite;
    }
    let journal = ImportJournal::default();
    let first = any_source(episode, &target);
    let is_dropped = episode.terminal.rng().roll(Chance::percent(25));
    let drop_state = Cell::new(if is_dropped { BucketDrop::Planned } else { BucketDrop::None });
    let tool = async |connection| {
        let midway = async {
            if drop_state.get() == BucketDrop::Planned {
                drop_state.set(BucketDrop::Unknown);
                if episode.drop_bucket(&target).await.is_some() {
                    drop_state.set(BucketDrop::None);
                }
            }
        };
        import(&Remote::new(connection), (&journal, mode), objects(&first, &target), midway)
            .await?
            .check()
    };
    let ((), imported_at) = episode.until_success(None, tool).await?;
    if drop_state.get() == BucketDrop::Unknown {
        return None;
    }
    for (key, (items, _)) in &first {
        target.record_replacement(key, items, imported_at);
    }
    // A dropped bucket is back with sloppy quorums, whose reads the ledger can't rely on.
    if is_dropped || episode.terminal.rng().roll(Chance::percent(25)) {
        return episode.expect("an import", &target.bucket, target.bounds()).await;
    }
    target.work(6, Calls::Any).await;
    let second = if episode.terminal.rng().roll(Chance::percent(40)) {
        first.clone()
    } else {
        any_source(episode, &target)
    };
    let tool = async |connection| {
        let cluster = Remote::new(connection);
        let totals =
            import(&cluster, (&journal, Mode::Report), objects(&second, &target), async {}).await?;
        // Another run can't remove a conflict.
        if totals.failed > totals.conflicts {
            Err(Failure::new("a request has failed"))
        } else {
            Ok(totals.check().is_ok())
        }
    };
    let (is_success, _) = episode.until_success(None, tool).await?;
    let mut bounds = target.bounds();
    for (key, (items, _)) in second.iter().filter(|(key, object)| first.get(*key) != Some(object)) {
        let imported = first.get(key).map_or(&[][..], |(items, _)| items);
        let is_untouched = |item: &Item| imported.contains(item) && bounds.required.contains(item);
        let is_own = imported.iter().all(is_untouched)
            && bounds.required.iter().all(|item| item.key != *key || imported.contains(item));
        if is_own {
            bounds.required.retain(|item| item.key != *key);
            bounds.allowed.extend(items);
        }
        // The application may have put the key back as the first import has left it, but not as the second has it.
        if is_success {
            bounds.allowed.retain(|item| item.key != *key || items.contains(item));
            bounds.required.extend(items);
        }
    }
    episode.expect("a second import", &target.bucket, bounds).await
}

/// An export that exits with 0 has every earlier write, and nothing that was deleted before.
pub(super) async fn export(episode: &Episode) -> Option<()> {
    let source = episode.create("source", episode.overlapping(), None).await?;
    source.work(14, Calls::Any).await;
    let tool = async |connection| {
        let cluster = Remote::new(connection);
        let selector = Selector::parse(source.bucket.to_string().as_ref());
        let sources = export::prepare(&cluster, Some(&selector), Extent::Complete, &Silent).await?;
        sources[0].objects(&cluster).try_collect::<BTreeMap<_, _>>().await
    };
    let run = async {
        let (objects, started_at) = episode.until_success(None, tool).await?;
        Some((objects, source.bounds_since(started_at)))
    };
    let (objects, mut bounds) = join(run, source.work(4, Calls::Any)).await.0?;
    episode.excuse_doubts(&source.bucket, &mut bounds);
    let expectation =
        Expectation { tool: "an export", bucket: source.bucket, bounds, last_loss: None };
    let missing = StoredObject::default();
    let violation = expectation.keys().find_map(|key| {
        expectation.check(&key, objects.get(key.key().as_bytes()).unwrap_or(&missing))
    });
    episode.report(violation).await
}
