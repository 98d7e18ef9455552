//! Serves backups: shows them this node's replicas.

use crate::protocol::collect::CollectRound;
use crate::protocol::copy::{Copied, CopiedLeaves, CopyAnswer, CopyAsk, CopyRequest};
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::shard::Shard;
use crate::token::Partition;
use crate::turn::Env;

impl Shard {
    pub(super) fn copy(&mut self, asked: &CopyRequest, env: &mut Env<'_>) -> Copied {
        let partition = asked.partition;
        let keeps = |ring: &Ring| {
            partition.get() < ring.partitions.get()
                && self.config.is_mine(partition)
                && self.view.keeps(ring, partition)
        };
        let Some(ring) = self.view.ring.clone().filter(|ring| keeps(ring)) else {
            let version = self.view.ring_version();
            let (epoch, round) = (Epoch::settled(version), CollectRound::default());
            return Copied { epoch, round, answer: CopyAnswer::Unready };
        };
        self.replica.advance_round(partition, asked.round, env.out);
        let is_whole = self.witness.is_open()
            && self.readable.contains(partition)
            && self.replica.rounds.is_known(partition)
            && self.replica.quarantined_count(partition) == 0;
        let answer = match &asked.ask {
            _ if !is_whole => CopyAnswer::Unready,
            CopyAsk::Leaves => self.leaves_to_copy(&ring, partition),
            CopyAsk::Objects { .. } if !self.budget.allows_backup(env.now.instant) => {
                CopyAnswer::Busy
            }
            CopyAsk::Objects { leaves, from } => {
                let place = (ring.partitions, partition);
                match self.replica.copy(place, leaves, from.as_ref(), asked.page_bytes, env.store) {
                    Ok(page) => {
                        self.budget.spend_on_backup(env.now.instant, page.bytes as u64);
                        CopyAnswer::Objects { objects: page.objects, next: page.next }
                    }
                    Err(_) => CopyAnswer::Unready,
                }
            }
        };
        let (epoch, round) = (self.view.epoch(partition), self.replica.rounds.of(partition));
        Copied { epoch, round, answer }
    }

    fn leaves_to_copy(&self, ring: &Ring, partition: Partition) -> CopyAnswer {
        let Some(tree) = self.replica.tree(partition) else { return CopyAnswer::Unready };
        let place = self.view.placement(ring, partition, None);
        CopyAnswer::Leaves(CopiedLeaves {
            owners: place.reads.table[partition.index()].clone(),
            fallbacks: place.rings().flat_map(|ring| ring.hint_holders(partition)).collect(),
            sums: tree.leaves(),
        })
    }
}
