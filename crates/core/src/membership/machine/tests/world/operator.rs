//! Sends operator requests and checks their responses.

use std::collections::BTreeSet;
use std::time::Duration;

use super::World;
use crate::identity::NodeId;
use crate::membership::admin::{
    AdminError, AdminId, AdminRequest, AdminResponse, AdminResult, ClusterStatus,
};
use crate::membership::effect::MembershipInput;
use crate::ring::RingVersion;
use crate::time::Deadline;

impl World {
    pub(in super::super) fn submit(&mut self, node: NodeId, request: AdminRequest) -> AdminId {
        self.submit_with_timeout(node, request, Duration::from_secs(10))
    }

    pub(in super::super) fn submit_with_timeout(
        &mut self,
        node: NodeId,
        request: AdminRequest,
        timeout: Duration,
    ) -> AdminId {
        self.last_request_id += 1;
        let id = AdminId(self.last_request_id);
        let deadline = Deadline::after(self.now, timeout);
        self.step(node, MembershipInput::Admin { id, request, deadline });
        id
    }

    pub(in super::super) fn response(&self, id: AdminId) -> Option<&AdminResult> {
        self.responses.get(&id)
    }

    /// Sends a request and waits for the response.
    pub(in super::super) fn call(&mut self, node: NodeId, request: AdminRequest) -> AdminResult {
        let id = self.submit(node, request);
        self.run_until("a response", |world| world.response(id).is_some());
        self.responses[&id].clone()
    }

    pub(in super::super) fn commit(&mut self, node: NodeId, version: u64) -> AdminResult {
        self.call(
            node,
            AdminRequest::Commit { version: RingVersion(version), give_up: BTreeSet::new() },
        )
    }

    pub(in super::super) fn status(&mut self, node: NodeId) -> ClusterStatus {
        match self.call(node, AdminRequest::Status) {
            Ok(AdminResponse::Status(status)) => status,
            other => panic!("{other:?}"),
        }
    }
}

pub(in super::super) fn assert_committed(result: &AdminResult) {
    assert!(matches!(result, Ok(AdminResponse::Committed(_))), "{result:?}");
}

pub(in super::super) fn assert_refused(
    result: &AdminResult,
    expected: impl Fn(&AdminError) -> bool,
) {
    assert!(result.as_ref().is_err_and(&expected), "{result:?}");
}

/// Asserts that `result` is an empty plan.
pub(in super::super) fn assert_nothing_planned(result: &AdminResult) {
    let Ok(AdminResponse::Plan(plan)) = result else { panic!("no plan: {result:?}") };
    assert!(plan.changes.is_empty() && plan.moves.is_empty(), "{plan:?}");
}
