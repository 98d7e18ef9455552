//! Acknowledges a bucket's `n` or `conflicts` only if no reachable member has created it otherwise (rule 7).
//!
//! A first write creates its bucket without asking anybody, and the earlier creation wins. So a request takes
//! up to three steps:
//!
//! 1. If this node doesn't know the bucket, it asks the members. Creating the bucket at once could apply `lww`
//!    to a bucket that has siblings, until gossip corrects it.
//! 2. It creates the bucket with the fixed properties alone. Each member saves it, and is then asked again. That
//!    finds a creation since the first step, and the member can't make another.
//! 3. It sets the other properties, and records the choice. They come last, so that a refused request doesn't
//!    leave its `ttl` on somebody else's bucket.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Membership;
use super::admin;
use super::admin::{BucketRequest, PUSH_TIMEOUT};
use super::spread::{BucketQuery, NextStep};
use crate::bucket::MutableProperties;
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminId};
use crate::membership::facts::Facts;
use crate::object::Generation;
use crate::time::Deadline;

/// How long a step waits for a silent member, before it treats the member as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A request that waits for the members' answers.
#[derive(Debug)]
pub(super) struct PendingChoice {
    request: BucketRequest,
    deadline: Deadline,
    /// The generation of the bucket that the members save before they answer. `None` in the first step.
    pushed: Option<Generation>,
}

impl Membership {
    pub(super) fn start_choice(
        &mut self,
        requester: AdminId,
        request: BucketRequest,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        admin::changed_bucket(&request, &self.shared)?;
        let members = self.shared.member_ring()?.members.keys().copied().collect();
        let choice = PendingChoice { request, deadline, pushed: None };
        if self.shared.facts.facts().buckets.contains_key(&choice.request.bucket) {
            return self.confirm_choice(requester, choice, members);
        }
        self.ask_members(requester, choice, Facts::default(), members);
        Ok(())
    }

    /// Takes a request's next step. This node has merged the buckets of the members in `answered`.
    pub(super) fn continue_choice(
        &mut self,
        requester: AdminId,
        choice: PendingChoice,
        answered: BTreeSet<NodeId>,
    ) {
        if let Err(error) = self.try_continue_choice(requester, choice, answered) {
            self.shared.reply(requester, Err(error));
        }
    }

    fn try_continue_choice(
        &mut self,
        requester: AdminId,
        choice: PendingChoice,
        answered: BTreeSet<NodeId>,
    ) -> Result<(), AdminError> {
        let bucket = &choice.request.bucket;
        let fact = admin::changed_bucket(&choice.request, &self.shared)?;
        // After a drop, the answers say nothing about the bucket that would be created now.
        let is_pushed = choice.pushed == Some(self.shared.facts.facts().generation(bucket));
        if self.shared.is_majority(&answered) {
            return if is_pushed {
                self.set_bucket(requester, &choice.request, choice.deadline)
            } else {
                self.confirm_choice(requester, choice, answered)
            };
        }
        let names = self.shared.missing_members(&answered);
        if !is_pushed {
            return Err(AdminError::NoMajority { names });
        }
        // The bucket spreads anyway, and must not lack the other properties: an import would take it as it is.
        self.shared.merge_facts(&admin::bucket_facts(bucket, &fact, &self.shared));
        Err(AdminError::Unreachable { names })
    }

    /// The second step.
    fn confirm_choice(
        &mut self,
        requester: AdminId,
        mut choice: PendingChoice,
        awaited: BTreeSet<NodeId>,
    ) -> Result<(), AdminError> {
        let creation = BucketRequest {
            bucket: choice.request.bucket.clone(),
            mutable: MutableProperties::default(),
            changed: Vec::new(),
            ..choice.request
        };
        let facts = admin::bucket_facts(
            &creation.bucket,
            &admin::changed_bucket(&creation, &self.shared)?,
            &self.shared,
        );
        self.shared.merge_facts(&facts);
        choice.pushed = Some(facts.generation(&creation.bucket));
        self.ask_members(requester, choice, facts, awaited);
        Ok(())
    }

    fn ask_members(
        &mut self,
        requester: AdminId,
        choice: PendingChoice,
        facts: Facts,
        awaited: BTreeSet<NodeId>,
    ) {
        let now = self.shared.now.instant;
        let deadline = choice.deadline.at();
        self.pushes.query_buckets(
            BucketQuery {
                requester,
                next_step: NextStep::Choose(Box::new(choice)),
                facts,
                awaited,
                // A silent member must leave time for the later steps.
                awaits_until: now.after(ANSWER_TIMEOUT.min(deadline.since(now) / 2)),
                majority_until: Some(deadline.min(now.after(PUSH_TIMEOUT))),
            },
            &mut self.shared,
        );
    }
}
