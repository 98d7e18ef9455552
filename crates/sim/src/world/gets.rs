//! The lower bound of every get, whatever its quorum (rule 10, reads), for the checker `bounds`: a get that heard a
//! primary returns at least what every primary had when it began, and only a primary can say "never written".

use stator_core::object::ObjectState;
use stator_core::protocol::request::GetResponse;

use super::World;
use crate::history::Asked;
use crate::payload::CallId;
use crate::witness::{durable_object, is_collected, knows};

impl World {
    /// Notes the versions that every primary has on disk when a get begins.
    pub(super) fn note_get(&mut self, call: CallId) {
        let (key, Asked::Get { .. }) = (self.history.call(call).key, self.history.call(call).asked)
        else {
            return;
        };
        let history = &self.history.keys[key];
        let primaries = self.rings_in_use().flat_map(|ring| self.layout.primaries_in(ring, key));
        let disks = primaries.map(|&primary| &self.nodes[self.layout.place_of(primary)].disk);
        let states: Option<Vec<_>> =
            disks.map(|disk| durable_object(disk, &history.name)).collect();
        let Some(states) = states else { return };
        let dots = states.iter().take(1).flat_map(ObjectState::siblings).map(|it| it.dot);
        let common = dots.filter(|&dot| states.iter().all(|state| state.vector().covers(dot)));
        let writes = common.filter_map(|dot| history.dots.get(&dot).copied().flatten()).collect();
        self.due_reads.insert(call, writes);
    }

    /// Checks the result of a get.
    pub(super) fn judge_get(&mut self, node: usize, call: CallId, got: &GetResponse) {
        let due = self.due_reads.remove(&call).unwrap_or_default();
        if got.replicas.primaries == 0 {
            if got.state.is_unwritten() {
                let what = format!("answered \"never written\" to #{} without a primary", call.0);
                self.amiss(node, &what);
            }
            return;
        }
        let history = &self.history.keys[self.history.call(call).key];
        let is_missed = |&write: &usize| {
            !knows(history, write, &got.state)
                && !history.writes[write].destroyed
                && !is_collected(history, write)
        };
        if let Some(write) = due.into_iter().find(is_missed) {
            let write = history.writes[write].call.0;
            let what = format!("answered #{} without #{write}, which all primaries had", call.0);
            self.amiss(node, &what);
        }
    }
}
