//! Checks the guarantees that hold for every get, whatever its quorum (safety rule 10). If a primary
//! responded, the result includes every write that all primaries had when the get started. Only a primary can
//! report "never written". Violations are reported under `bounds`.

use stator_core::object::ObjectState;
use stator_core::protocol::request::GetResponse;

use super::World;
use crate::history::CallKind;
use crate::inspect::{covers_write, durable_object, is_collected};
use crate::payload::CallId;

impl World {
    /// Records the versions that all primaries have on disk when a get starts.
    pub(super) fn record_get(&mut self, call: CallId) {
        let (key, CallKind::Get { .. }) =
            (self.history.call(call).key, self.history.call(call).kind)
        else {
            return;
        };
        let (history, site) = (&self.history.keys[key], self.history.call(call).site);
        let primaries =
            self.rings_in_use().flat_map(|ring| self.layout.primaries_in(ring, site, key));
        let disks = primaries.map(|&primary| &self.nodes[self.layout.index_of(primary)].disk);
        let states: Option<Vec<_>> =
            disks.map(|disk| durable_object(disk, &history.name)).collect();
        let Some(states) = states else { return };
        let dots = states.iter().take(1).flat_map(ObjectState::siblings).map(|sibling| sibling.dot);
        let common = dots.filter(|&dot| states.iter().all(|state| state.vector().covers(dot)));
        let writes = common.filter_map(|dot| history.dots.get(&dot).copied().flatten()).collect();
        self.expected_reads.insert(call, writes);
    }

    /// Checks the result of a get.
    pub(super) fn check_get(&mut self, node: usize, call: CallId, response: &GetResponse) {
        let expected = self.expected_reads.remove(&call).unwrap_or_default();
        if response.replicas.primaries == 0 {
            if response.state.is_unwritten() {
                let violation =
                    format!("answered \"never written\" to #{} without a primary", call.0);
                self.report_violation(node, &violation);
            }
            return;
        }
        let history = &self.history.keys[self.history.call(call).key];
        let is_missed = |&write: &usize| {
            !covers_write(history, write, &response.state)
                && !history.writes[write].destroyed
                && !is_collected(history, write)
        };
        if let Some(write) = expected.into_iter().find(is_missed) {
            let write = history.writes[write].call.0;
            let violation =
                format!("answered #{} without #{write}, which all primaries had", call.0);
            self.report_violation(node, &violation);
        }
    }
}
