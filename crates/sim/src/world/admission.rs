//! Passes the operations of simulated commands through each shard's admission queue, as a node does (rule 30).

use std::collections::{BTreeMap, BTreeSet};

use stator_core::admission::{
    AdmissionLimits, AdmissionQueue, Class, Completion, Cost, Origin, Permit, UserId, Verdict,
};
use stator_core::protocol::effect::Input;
use stator_core::protocol::request::{ClientRequest, ClientRequestId, ClientResult};

use super::World;
use crate::event::Process;

#[derive(Debug, Default)]
pub(super) struct Admissions {
    queues: BTreeMap<(Process, u8), AdmissionQueue<ClientRequest>>,
    permits: BTreeMap<ClientRequestId, Permit>,
    /// The operations of pipelines that are on their way to a queue.
    pub(super) pipelined: BTreeSet<ClientRequestId>,
}

impl World {
    pub(super) fn enqueue(&mut self, process: Process, shard: u8, request: ClientRequest) {
        let limits = AdmissionLimits { max_requests: self.limits.requests, max_bytes: 1 << 20 };
        let queue = self
            .admissions
            .queues
            .entry((process, shard))
            .or_insert_with(|| AdmissionQueue::new(limits));
        let is_pipelined = self.admissions.pipelined.remove(&request.id);
        let class = if is_pipelined { Class::Pipelined } else { Class::Continuation };
        let origin = Origin { user: UserId::default(), class };
        let (now, cost) =
            (self.nodes[process.node].now(self.now).instant, Cost::of(&request.operation));
        queue
            .push(now, origin, cost, request.deadline, request)
            .expect("these classes are never shed");
    }

    /// Starts or refuses the operations whose turn has come.
    pub(super) fn admit(&mut self, process: Process, shard: u8) {
        while self.is_current(process)
            && let Some(queue) =
                self.admissions.queues.get_mut(&(process, shard)).filter(|queue| queue.queued() > 0)
        {
            let node = &self.nodes[process.node];
            let verdict = queue
                .poll(node.now(self.now).instant, node.shards[usize::from(shard)].request_count());
            queue.check_invariants();
            match verdict {
                Some(Verdict::Start(mut request, permit)) => {
                    request.deadline = permit.deadline();
                    self.admissions.permits.insert(request.id, permit);
                    self.step_admitted(process, shard, Input::Client(request), None);
                }
                Some(Verdict::Refuse(request, error)) => {
                    self.resume_task(request.id.0, Some(Err(error)));
                }
                None => return,
            }
        }
    }

    pub(super) fn release_permit(
        &mut self,
        process: Process,
        shard: u8,
        id: ClientRequestId,
        result: &ClientResult,
    ) {
        let permit = self
            .admissions
            .permits
            .remove(&id)
            .expect("a shard responds once, to an admitted operation");
        let queue =
            self.admissions.queues.get_mut(&(process, shard)).expect("the permit came from it");
        queue.finish(
            self.nodes[process.node].now(self.now).instant,
            permit,
            Completion::of(result),
        );
    }
}
