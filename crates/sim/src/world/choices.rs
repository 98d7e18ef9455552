//! Operators choose `n` or `conflicts` of a new bucket while a first write creates it elsewhere. An acknowledged
//! choice holds or is reported, and a refused request changes nothing (safety rule 7). Violations are reported
//! under `bounds`.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::bucket::{MutableProperties, Property};
use stator_core::membership::admin::{AdminError, AdminId, AdminRequest, AdminResult};
use stator_core::membership::effect::MembershipInput;
use stator_core::object::{BucketName, ConflictRule, Generation};
use stator_core::ring::view::View;

use super::World;
use crate::release::Release;
use crate::rng::{Chance, Rng};

/// Every request also sets this time to live.
pub(super) const TTL: Duration = Duration::from_mins(30);

/// A fixed property that differs from the defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    OneReplica,
    LastWriteWins,
}

#[derive(Debug)]
struct Request {
    node: usize,
    bucket: BucketName,
    wish: Wish,
    reply: Option<AdminResult>,
}

/// The requests so far, at most one for each bucket.
#[derive(Debug)]
pub(super) struct ChoiceLog {
    rng: Rng,
    buckets: u64,
    requests: BTreeMap<AdminId, Request>,
}

impl ChoiceLog {
    pub(super) const fn new(rng: Rng) -> Self {
        Self { rng, buckets: 0, requests: BTreeMap::new() }
    }
}

impl Request {
    /// What is wrong with the bucket in the view of the node that has replied, if anything.
    fn violation(&self, view: &View) -> Option<&'static str> {
        let fact = view.buckets.get(&self.bucket);
        let has_ttl = fact.is_some_and(|fact| fact.mutable.ttl == Some(TTL));
        let holds = fact.is_some_and(|fact| match self.wish {
            Wish::OneReplica => fact.fixed.n == 1,
            Wish::LastWriteWins => fact.fixed.conflicts == ConflictRule::LastWriteWins,
        });
        let is_reported = view.lost_choices().any(|(bucket, _)| *bucket == self.bucket);
        match self.reply.as_ref()? {
            Ok(_) if !has_ttl => Some("acknowledged the request, but lacks its ttl"),
            Ok(_) if !holds && !is_reported => Some("acknowledged a choice that was silently lost"),
            Ok(_) if holds && is_reported => Some("reports the loss of a choice that holds"),
            Ok(_) | Err(AdminError::Unreachable { .. }) => None,
            Err(_) => (has_ttl || is_reported).then_some("refused a request that took effect"),
        }
    }
}

impl World {
    /// Sends a request for a new bucket to one of the `running` nodes, and often a first write to another.
    pub(super) fn race_for_bucket(&mut self, running: &[usize]) {
        if !self.is_elastic() || running.is_empty() {
            return;
        }
        let ChoiceLog { rng, buckets, .. } = &mut self.choices;
        *buckets += 1;
        let bucket = BucketName::new(format!("chosen.{buckets}").into()).expect("a short name");
        let operator = *rng.pick(running);
        let writer = *rng.pick(running);
        let wish = *rng.pick(&[Wish::OneReplica, Wish::LastWriteWins]);
        let request_delay = rng.exponential(Duration::from_millis(20));
        let write_delay = rng.exponential(Duration::from_millis(50));
        if rng.roll(Chance::percent(80)) {
            let created = [(bucket.clone(), Generation::FIRST)].into();
            let input = MembershipInput::BucketsCreated(created);
            self.schedule_unless_healing(write_delay, move |world| {
                world.step_membership(writer, input);
            });
        }
        self.schedule_unless_healing(request_delay, move |world| {
            // Older releases don't record choices.
            if world.nodes[operator].release == Release::Current {
                world.request_choice(operator, bucket, wish);
            }
        });
    }

    pub(super) fn request_choice(
        &mut self,
        node: usize,
        bucket: BucketName,
        wish: Wish,
    ) -> AdminId {
        let id = self.stats.next_request();
        let request = Request { node, bucket: bucket.clone(), wish, reply: None };
        self.choices.requests.insert(id, request);
        let request = AdminRequest::SetBucket {
            bucket,
            n: (wish == Wish::OneReplica).then_some(1),
            conflicts: (wish == Wish::LastWriteWins).then_some(ConflictRule::LastWriteWins),
            mutable: MutableProperties { ttl: Some(TTL), ..MutableProperties::default() },
            changed: vec![Property::Ttl],
        };
        self.send_admin_request(node, request);
        id
    }

    pub(super) fn record_choice(&mut self, id: AdminId, reply: &AdminResult) {
        if let Some(request) = self.choices.requests.get_mut(&id) {
            request.reply = Some(reply.clone());
        }
    }

    #[cfg(test)]
    pub(super) fn reply_to_choice(&self, id: AdminId) -> Option<&AdminResult> {
        self.choices.requests[&id].reply.as_ref()
    }

    /// Checks each request at the node that has replied, once gossip has converged.
    pub(super) fn check_choices(&mut self) {
        let members = self.live_members();
        for request in std::mem::take(&mut self.choices.requests).into_values() {
            let is_running = members.contains(&request.node) && self.nodes[request.node].is_up();
            let view = self.view_of(request.node).filter(|_| is_running);
            if let Some(violation) = view.and_then(|view| request.violation(view)) {
                let Request { node, bucket, wish, .. } = request;
                self.report_violation(node, &format!("{violation}: {wish:?} for {bucket}"));
            }
        }
    }
}
