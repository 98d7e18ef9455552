//! Metrics for the store, its writer and the shard queues.

use std::fmt;

use stator_core::protocol::store::{EngineStats, LevelStats, WrittenBytes};
use stator_node::{DiskSpace, QueueStats};

use super::page::{Labels, MICROS_PER_SECOND, MetricsPage, flag, label};
use super::snapshot::MetricsSnapshot;

pub(super) fn write(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    store(snapshot, page)?;
    engine(&snapshot.stats.store.engine, page)?;
    disk(snapshot, page)?;
    page.gauge(
        "stator_backup_completed_timestamp_seconds",
        "When the last complete backup ended, in seconds since 1970; 0 if no backup was reported to this node.",
        snapshot.stats.last_backup.map_or(0, |time| time.as_millis() / 1000) as f64,
    )?;
    queues(snapshot, page)
}

fn store(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let (store, writer) = (&snapshot.stats.store, &snapshot.stats.writer);
    page.gauge(
        "stator_store_disk_bytes",
        "Bytes of the store on disk (in memory, for the memory engine).",
        store.disk_bytes as f64,
    )?;
    page.gauge(
        "stator_store_objects",
        "Approximate number of stored objects.",
        store.approximate_objects as f64,
    )?;
    let cache = &snapshot.node_status.total.cache;
    page.gauge(
        "stator_object_cache_bytes",
        "Bytes of cached objects; the limit is cache_bytes less the indexes of collections.",
        cache.bytes as f64,
    )?;
    page.counter(
        "stator_object_cache_hits",
        "Reads, writes and digests that found their object in the cache.",
        cache.hits,
    )?;
    page.counter(
        "stator_object_cache_misses",
        "Reads, writes and digests that had to look in the store.",
        cache.misses,
    )?;
    page.counter("stator_store_syncs", "Syncs since the store was opened.", store.syncs)?;
    page.counter(
        "stator_store_batches",
        "Batches written and synced; divide by the syncs to get the batches per sync.",
        writer.batches,
    )?;
    page.histograms(
        "stator_store_sync_duration_seconds",
        "Duration of each sync of the store's log.",
        MICROS_PER_SECOND,
        [(Labels::new(), &writer.sync_micros)],
    )?;
    page.histograms(
        "stator_store_write_duration_seconds",
        "Time that the engine took to write the batches of each sync.",
        MICROS_PER_SECOND,
        [(Labels::new(), &writer.write_micros)],
    )?;
    page.gauge(
        "stator_disk_stalled",
        "1 while the disk has been unresponsive for 5 s, which makes the node not ready.",
        flag(snapshot.stats.is_disk_stalled),
    )?;
    page.gauge(
        "stator_disk_reserve_reached",
        "1 while new values are refused because the disk is nearly full.",
        flag(snapshot.node_status.total.disk_reserved),
    )
}

fn engine(engine: &EngineStats, page: &mut MetricsPage<'_>) -> fmt::Result {
    let by_level = |field: fn(&LevelStats) -> u64| {
        let levels = engine.levels.iter().enumerate();
        levels.map(move |(number, level)| (label("level", number.to_string()), field(level) as f64))
    };
    page.gauges(
        "stator_store_level_bytes",
        "Bytes of the tables in each level of the store's index.",
        by_level(|level| level.bytes),
    )?;
    page.gauges(
        "stator_store_level_tables",
        "Tables in each level; writes slow down beyond 16 in level 0.",
        by_level(|level| level.tables),
    )?;
    page.gauges(
        "stator_store_dead_bytes",
        "Bytes of replaced and deleted data that still use space; an estimate for the tables.",
        [("log", engine.dead_log_bytes), ("tables", engine.dead_table_bytes)]
            .map(|(part, bytes)| (label("part", part), bytes as f64)),
    )?;
    let WrittenBytes { commits, flushes, merges, cleaning } = engine.written;
    page.counters(
        "stator_store_written_bytes",
        "Bytes that the store has written for commits, flushes, merges and cleaning.",
        [("commits", commits), ("flushes", flushes), ("merges", merges), ("cleaning", cleaning)]
            .map(|(cause, bytes)| (label("cause", cause), bytes as f64)),
    )?;
    page.counters(
        "stator_store_stall_seconds",
        "Time that writes have waited for the store's maintenance.",
        [(Labels::new(), engine.stall_time.as_secs_f64())],
    )?;
    page.gauge(
        "stator_store_unconverted_bytes",
        "Bytes of the log that still have the previous store format.",
        engine.unconverted_bytes as f64,
    )?;
    page.counter(
        "stator_store_repaired_tables",
        "Tables that were written again without loss, because their directories were damaged.",
        engine.repaired_tables,
    )
}

fn disk(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let sample = |field: fn(DiskSpace) -> u64| {
        snapshot.stats.disk.map(|disk| (Labels::new(), field(disk) as f64))
    };
    page.gauges(
        "stator_disk_free_bytes",
        "Free space on the file system of the store.",
        sample(|disk| disk.free_bytes),
    )?;
    page.gauges(
        "stator_disk_size_bytes",
        "Size of the file system of the store.",
        sample(|disk| disk.total_bytes),
    )?;
    page.gauges(
        "stator_disk_reserve_bytes",
        "Free space below which new values are refused.",
        sample(|disk| disk.reserve_bytes),
    )
}

fn queues(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let stats = &snapshot.stats;
    let samples = |queue: &'static str, field: fn(&QueueStats) -> u64| {
        stats.queues.iter().enumerate().map(move |(shard, queues)| {
            let labels = vec![("queue", queue.to_owned()), ("shard", shard.to_string())];
            (labels, field(queues) as f64)
        })
    };
    page.gauges(
        "stator_shard_queue_length",
        "Work that waits for a shard: client requests (calls), notifications from other threads (events) \
         and messages from peers (messages).",
        samples("calls", |queues| queues.calls)
            .chain(samples("events", |queues| queues.events))
            .chain(samples("messages", |queues| queues.messages)),
    )?;
    page.gauges(
        "stator_shard_unsynced_bytes",
        "Bytes that a shard has handed to the store writer and that are not on disk yet.",
        stats.queues.iter().enumerate().map(|(shard, queues)| {
            (vec![("shard", shard.to_string())], queues.unsynced_bytes as f64)
        }),
    )?;
    page.gauge(
        "stator_store_queue_length",
        "Jobs of shards that wait for the store writer.",
        stats.writes_queued as f64,
    )
}
