//! Makes reads cold and late, and does the work of a node's reader threads and of its store's scrub (safety rule 31).

use std::time::Duration;

use stator_core::object::StoreKey;
use stator_core::protocol::effect::{Input, Timer, WarmupId};
use stator_core::protocol::store::Warmup;

use super::World;
use crate::event::{Event, Process};

const MAX_LATE_READ: Duration = Duration::from_secs(3);

impl World {
    pub(super) fn start_warmup(
        &mut self,
        process: Process,
        shard: u8,
        id: WarmupId,
        warmup: Warmup,
    ) {
        let (tuning, may_be_late) = (self.tuning, !self.healing);
        let node = &mut self.nodes[process.node];
        let rng = node.page_cache.rng.as_mut().expect("a node that reads ahead has a cold disk");
        let mut latency = rng.duration(Duration::ZERO, 2 * tuning.read_ahead.unwrap_or_default());
        if may_be_late && rng.roll(tuning.late_read) {
            latency = rng.duration(latency, MAX_LATE_READ);
            node.last_fault_at = node.last_fault_at.max(self.now.after(latency));
        }
        node.page_cache.warmups.push((shard, id, warmup));
        self.schedule(latency, Event::step(process, shard, Input::Warmed(id)));
    }

    /// Runs before a step: finishes its warm-up, or else may empty the page cache.
    pub(super) fn prepare_page_cache(&mut self, process: Process, shard: u8, input: &Input) {
        if matches!(input, Input::Timer(Timer::Tick)) {
            self.verify_store(process);
        }
        let node = &mut self.nodes[process.node];
        let cache = &mut node.page_cache;
        self.history.disk_reads.blocking += cache.take_disk_reads();
        match input {
            Input::Warmed(id) => {
                let is_finished = |(of_shard, other, _): &mut (u8, WarmupId, Warmup)| {
                    (*of_shard, *other) == (shard, *id)
                };
                let finished: Vec<_> = cache.warmups.extract_if(.., is_finished).collect();
                for (.., warmup) in finished {
                    warmup.run(&cache.over(&node.disk));
                }
                self.history.disk_reads.warmed += cache.take_disk_reads();
            }
            Input::Resumed(_) => {}
            _ if cache.rng.as_mut().is_some_and(|rng| rng.roll(self.tuning.eviction)) => {
                cache.evict_all();
            }
            _ => {}
        }
    }

    /// Reports the damaged values once per scrub interval, as a store with summaries does.
    fn verify_store(&mut self, process: Process) {
        let node = &mut self.nodes[process.node];
        if self.tuning.large_row_bytes.is_none() || self.now < node.page_cache.verify_at {
            return;
        }
        node.page_cache.verify_at = self.now.after(self.tuning.scrub_interval);
        for key in
            node.disk.damaged_objects().cloned().map(StoreKey::from_bytes).collect::<Vec<_>>()
        {
            let partition =
                self.layout.ring.partition_of(key.token().expect("an object has a token"));
            let shard = self.nodes[process.node].shard_of(&self.layout, partition);
            self.schedule(Duration::ZERO, Event::step(process, shard, Input::Damaged(key)));
        }
    }

    pub(super) fn on_parked(&mut self, process: Process, input: &Input, from: Option<Process>) {
        if let (Input::Peer { message, .. }, Some(from)) = (input, from) {
            let senders = &mut self.nodes[process.node].page_cache.senders;
            senders.insert((from.node, message.request_id().to_bits()), from);
        }
    }

    pub(super) fn sender_of_resumed(&self, process: Process, input: &Input) -> Option<Process> {
        let Input::Resumed(input) = input else { return None };
        let Input::Peer { from, message } = &**input else { return None };
        let request = (self.layout.index_of(*from), message.request_id().to_bits());
        self.nodes[process.node].page_cache.senders.get(&request).copied()
    }
}
