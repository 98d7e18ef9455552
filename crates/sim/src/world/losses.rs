//! What nodes have lost to faults, and whether they really have it back when they say so (rule 19, lost
//! data), for the checker `bounds`.
//!
//! A replica that has lost a partition or an object can be read again once it was compared with all
//! other owners. By then it has everything that those had on disk at the time of the loss. Before that,
//! it waits for the longest deadline: it may have acknowledged something that no other node has, to a
//! coordinator that still waits for more answers.

use std::collections::{BTreeMap, BTreeSet};

use stator_core::object::{ObjectKey, ObjectState};
use stator_core::protocol::effect::Effect;
use stator_core::protocol::store::{Keyspace, WriteOp};
use stator_core::replica::{StoreKey, decode_record};
use stator_core::token::Partition;

use super::World;
use crate::history::{Bits, Fate};
use crate::witness::{
    durable_object, durable_states, is_collected, known_in, knows, object_coming, written,
};

/// What a node has lost.
#[derive(Clone, Debug, Default)]
pub(super) struct Loss {
    /// What the other owners had on disk of each key at that time.
    elsewhere: BTreeMap<usize, Bits>,
    /// Writes from the node's disk whose coordinators may have been waiting for more acknowledgements.
    awaited: BTreeSet<(usize, usize)>,
}

impl Loss {
    /// Adds an earlier loss of the key that was not made good.
    fn join(&mut self, key: usize, before: &Self) {
        self.elsewhere.entry(key).or_default().join(&before.elsewhere[&key]);
        self.awaited.extend(before.awaited.iter().filter(|(of, _)| *of == key));
    }
}

impl World {
    /// Collects what a node is about to lose of these keys.
    pub(super) fn loss(&self, node: usize, keys: impl IntoIterator<Item = usize>) -> Loss {
        let mut loss = Loss::default();
        for key in keys {
            let (history, owners) = (&self.history.keys[key], self.owners(key));
            let others = owners.iter().filter(|&&owner| owner != self.layout.nodes[node]);
            let mut elsewhere = Bits::default();
            let others = others.map(|&owner| self.layout.place_of(owner));
            for place in others.filter(|place| !self.victims.contains(place)) {
                let disk = &self.nodes[place].disk;
                if let Some(state) = durable_object(disk, &history.name) {
                    elsewhere.join(&known_in(history, &state));
                }
            }
            loss.elsewhere.insert(key, elsewhere);
            let is_awaited =
                |place: &usize| self.history.call(history.writes[*place].call).fate == Fate::Open;
            let states = durable_states(&self.nodes[node].disk, &history.name, &owners);
            let here =
                states.iter().flat_map(|state| known_in(history, state).iter().collect::<Vec<_>>());
            loss.awaited.extend(here.filter(is_awaited).map(|place| (key, place)));
        }
        loss
    }

    /// Checks a partition that a node has made readable again.
    pub(super) fn judge_refilled(&mut self, node: usize, partition: Partition) {
        let Some(loss) = self.unsettled.remove(&(node, partition)) else { return };
        for &key in loss.elsewhere.keys() {
            let name = &self.layout.keys[key];
            if self.is_set_aside(node, name) || self.is_damaged(node, name) {
                self.damaged.entry((node, key)).or_default().join(key, &loss);
                continue;
            }
            // Writes on their way count: they reach the disk before the record that the partition is
            // readable.
            let here = object_coming(&self.nodes[node].disk, &self.layout.keys[key]);
            let here = here.and_then(|state| state.decode().ok());
            self.judge_returned(node, key, &loss, &here.unwrap_or_default());
        }
    }

    /// Checks an object that this turn heals. The turn's effects have not been carried out yet.
    pub(super) fn judge_healed(&mut self, node: usize, name: &ObjectKey, effects: &[Effect]) {
        let Some(key) = self.layout.keys.iter().position(|key| key == name) else { return };
        let Some(loss) = self.damaged.get(&(node, key)).cloned() else { return };
        let at = StoreKey::for_object(name);
        let of_turn = written(effects).filter_map(|op| match op {
            WriteOp::Put { keyspace: Keyspace::Objects, key, value } if key == at.as_bytes() => {
                Some(value)
            }
            _ => None,
        });
        let disk = &self.nodes[node].disk;
        let record = of_turn.last().or_else(|| disk.latest(Keyspace::Objects, at.as_bytes()));
        let here = record.and_then(|record| decode_record(&at, record).ok()?.1.decode().ok());
        self.judge_returned(node, key, &loss, &here.unwrap_or_default());
    }

    /// Checks that lost data is readable again with everything that it must have.
    fn judge_returned(&mut self, node: usize, key: usize, loss: &Loss, here: &ObjectState) {
        let history = &self.history.keys[key];
        let lacks = |&place: &usize| !knows(history, place, here) && !is_collected(history, place);
        let lacking = loss.elsewhere[&key].iter().find(lacks);
        let of_key = loss.awaited.iter().filter(|(of, place)| *of == key && lacks(place));
        self.forgotten.extend(of_key.map(|&write| (write, node)));
        if let Some(place) = lacking {
            let (name, write) = (&history.name, history.writes[place].call.0);
            let what = format!("answers for {name} again without #{write}, which others had");
            self.amiss(node, &what);
        }
    }

    /// Checks a write that is acknowledged while this many owners have it. It must not depend on the
    /// acknowledgement of a node that has lost the write since and answers reads again without it.
    pub(super) fn judge_awaited(&mut self, (key, place): (usize, usize), disks: u8) {
        let Some(&node) = self.forgotten.get(&(key, place)) else { return };
        let history = &self.history.keys[key];
        let here = durable_object(&self.nodes[node].disk, &history.name).unwrap_or_default();
        if disks < history.writes[place].needs.dw && !knows(history, place, &here) {
            let write = history.writes[place].call.0;
            let what = format!("answers again without #{write}, for which it had answered");
            self.amiss(node, &what);
        }
    }
}
