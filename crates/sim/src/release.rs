//! The releases that a simulated node may run, and the messages and fields that each of them knows.
//!
//! An old node runs the current core with newer features disabled, so it has none of its release's bugs. The
//! lists here come from the releases' schemas instead of the table in [`stator_core::feature`], so that they
//! can expose mistakes in that table.

use std::sync::Arc;

use stator_core::access::Access;
use stator_core::bucket::Choices;
use stator_core::feature::{DataFormat, FEATURE_LEVEL, PROTOCOL};
use stator_core::identity::{BootNumber, NodeId};
use stator_core::lifecycle::ConversionFact;
use stator_core::membership::MembershipMessage;
use stator_core::membership::facts::Facts;
use stator_core::protocol::collect::CollectResponse;
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, ShardMessage,
};
use stator_core::protocol::request::{NewValue, Precedence, RequestError};
use stator_core::ring::view::View;
use stator_core::strong::{Condition, Work};
use stator_core::time::{ClusterClock, Stamp};
use stator_core::types::Edit;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// Commit 55b3ce5: plain objects only.
    First,
    /// Commit c45f1c99: adds users, strong keys, types and the change feed.
    Second,
    /// Commit 07872f8f: adds probes, clocks, ordered listings, drops, streaming and the compact encoding.
    Third,
    /// Commit 786be118: adds regions, cancelled ring changes and the ranks of collections.
    Fourth,
    Current,
}

impl Release {
    /// The newest peer protocol that the release announces.
    pub const fn protocol(self) -> u32 {
        match self {
            Self::First | Self::Second => 2,
            Self::Third => 4,
            Self::Fourth => 5,
            Self::Current => PROTOCOL,
        }
    }

    pub const fn feature_level(self) -> u32 {
        match self {
            Self::First => 0,
            Self::Second => 2,
            Self::Third => 5,
            Self::Fourth => 7,
            Self::Current => FEATURE_LEVEL,
        }
    }

    /// The newest data format that the release reads.
    pub const fn format(self) -> DataFormat {
        match self {
            Self::First | Self::Second | Self::Third => DataFormat::FIRST,
            Self::Fourth => DataFormat::SECOND,
            Self::Current => DataFormat::CURRENT,
        }
    }

    pub fn has_probes(self) -> bool {
        self >= Self::Third
    }

    pub fn compares_clocks(self) -> bool {
        self >= Self::Third
    }

    /// Disables features newer than this release, by making all `nodes` appear in `view` at this release's
    /// feature level.
    pub fn restrict(self, view: &mut Arc<View>, nodes: &[NodeId]) {
        if self.feature_level() < FEATURE_LEVEL {
            let levels = nodes.iter().map(|&node| (node, self.feature_level()));
            Arc::make_mut(view).feature_levels = Arc::new(levels.collect());
        }
        if !self.compares_clocks() {
            let view = Arc::make_mut(view);
            (view.clock, view.system_clocks, view.dissenting_clock) =
                (ClusterClock::SYSTEM, None, None);
            view.has_reached_only_minority = false;
        }
    }

    /// Whether the release knows the message type and every field in the message that is unsafe to skip.
    pub fn understands(self, message: &ShardMessage) -> bool {
        let has_later_field = match message {
            ShardMessage::List { body, .. } => body.members.as_ref().is_some_and(|members| {
                self < if members.query.is_some() { Self::Third } else { Self::Second }
            }),
            ShardMessage::ForwardStrong { body, .. } => {
                self < Self::Third
                    && matches!(&body.work, Work::Write(write) if matches!(write.condition, Condition::Unchanged(_)))
            }
            _ => false,
        };
        self.decodes(message) && !has_later_field
    }

    /// Whether the release knows the message type. A node ignores messages of unknown types.
    pub fn decodes(self, message: &ShardMessage) -> bool {
        let first_release = match message {
            ShardMessage::Probe { .. }
            | ShardMessage::ProbeResponse { .. }
            | ShardMessage::Keys { .. }
            | ShardMessage::KeysResponse { .. }
            | ShardMessage::Exchange { body: ExchangeRequest::Ranges { .. }, .. }
            | ShardMessage::ExchangeResponse { response: ExchangeResponse::Page { .. }, .. } => {
                Self::Third
            }
            ShardMessage::Paxos { .. }
            | ShardMessage::PaxosResponse { .. }
            | ShardMessage::ForwardStrong { .. }
            | ShardMessage::Changes { .. }
            | ShardMessage::ChangesResponse { .. } => Self::Second,
            ShardMessage::ForwardPut { body, .. } if let NewValue::Typed(change) = &body.value => {
                match change.edits[..] {
                    [Edit::Renew(_)] => Self::Current,
                    [Edit::Trim(_) | Edit::ClearSeen] => Self::Fourth,
                    _ => Self::Second,
                }
            }
            ShardMessage::ForwardPut { body, .. } if matches!(body.value, NewValue::Command(_)) => {
                Self::Current
            }
            ShardMessage::Read { members: Some(_), .. } => Self::Current,
            ShardMessage::Replicate { state, more_rows, .. }
                if !more_rows.is_empty()
                    || state.decode().is_ok_and(|state| state.needs_third_format()) =>
            {
                Self::Current
            }
            ShardMessage::StrongResponse { result, .. } => match &**result {
                Ok(_) => Self::Second,
                Err(error) => Self::first_with_error(error).max(Self::Second),
            },
            ShardMessage::PutResponse { result: Err(error), .. } => Self::first_with_error(error),
            ShardMessage::Replicate { .. }
            | ShardMessage::Replicated { .. }
            | ShardMessage::Read { .. }
            | ShardMessage::ReadResponse { .. }
            | ShardMessage::ForwardPut { .. }
            | ShardMessage::PutResponse { .. }
            | ShardMessage::List { .. }
            | ShardMessage::ListResponse { .. }
            | ShardMessage::Exchange { .. }
            | ShardMessage::ExchangeResponse { .. }
            | ShardMessage::Collect { .. }
            | ShardMessage::CollectResponse { .. } => Self::First,
        };
        self >= first_release
    }

    const fn first_with_error(error: &RequestError) -> Self {
        match error {
            RequestError::BucketDropped | RequestError::Converting | RequestError::Converted => {
                Self::Third
            }
            RequestError::Changed { .. }
            | RequestError::MajorityOnly
            | RequestError::Forgotten
            | RequestError::Type(_)
            | RequestError::LaterRound(_) => Self::Second,
            _ => Self::First,
        }
    }

    /// Clears the fields that the release neither writes nor reads.
    pub fn strip(self, message: &mut ShardMessage) {
        if self < Self::Current {
            strip_unreleased_fields(message);
        }
        if self < Self::Fourth {
            strip_fourth_release_fields(message);
        }
        if self < Self::Third {
            strip_third_release_fields(message);
        }
        if self < Self::Second {
            strip_second_release_fields(message);
        }
    }

    /// Returns the name of a fact in the message that the release would reject or lose, if there is one.
    pub fn unknown_fact(self, message: &MembershipMessage) -> Option<&'static str> {
        let facts: &Facts = match message {
            MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } => facts,
            _ => return None,
        };
        let is_converting =
            facts.nodes.values().any(|node| node.conversion != ConversionFact::default());
        let is_resizing = facts.staged.keys().any(|(_, slot)| slot.is_for_whole_ring());
        let is_resized = facts.ring.as_ref().is_some_and(|ring| ring.replica_history.is_some());
        [
            ("users", Self::Second, facts.access != Access::default()),
            ("the use of types", Self::Second, facts.uses_types),
            ("a dropped bucket", Self::Third, !facts.generations.is_empty()),
            ("a conversion", Self::Third, is_converting || facts.strong_databases.0 != 0),
            ("a change to the whole ring", Self::Third, is_resizing || is_resized),
            ("a halted change", Self::Fourth, facts.change.halted.0 != 0),
        ]
        .into_iter()
        .find_map(|(name, first_release, is_present)| {
            (is_present && self < first_release).then_some(name)
        })
    }

    /// Clears the fields that the release neither sends nor saves.
    pub fn strip_facts(self, facts: &mut Facts) {
        for bucket in facts.buckets.values_mut().filter(|_| self < Self::Current) {
            bucket.choices = Choices::default();
        }
        for node in facts.nodes.values_mut().filter(|_| self < Self::Current) {
            node.format = node.format.min(self.format());
            if self < Self::Third {
                node.shards = 0;
            }
        }
    }

    /// Like [`Self::strip`], but for membership messages. Also caps the peers' feature levels at the
    /// release's own, so that an old node refuses operator requests for newer features.
    pub fn strip_gossip(self, message: &mut MembershipMessage) {
        match message {
            MembershipMessage::Heartbeat { feature_level, clock, .. } => {
                *feature_level = self.feature_level().min(*feature_level);
                *clock = clock.filter(|_| self.compares_clocks());
            }
            MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } => {
                self.strip_facts(facts);
            }
            _ => {}
        }
    }
}

fn strip_unreleased_fields(message: &mut ShardMessage) {
    if let ShardMessage::ForwardPut { clock, .. } = message {
        *clock = Stamp::default();
    }
    if let ShardMessage::ForwardPut { body, .. } = message
        && matches!(body.precedence, Precedence::AtMost(_))
    {
        body.precedence = Precedence::Newest;
    }
}

fn strip_fourth_release_fields(message: &mut ShardMessage) {
    match message {
        ShardMessage::ForwardPut { body, .. } if body.value == NewValue::Replacement => {
            body.value = NewValue::Tombstone;
        }
        ShardMessage::ListResponse { page: Some(page), .. } => page.evidence = None,
        ShardMessage::KeysResponse { page: Some(page), .. } => page.evidence = None,
        ShardMessage::ExchangeResponse { completeness, .. } => match completeness {
            Completeness::Lost(boot) => *boot = BootNumber(0),
            Completeness::Reset { .. } | Completeness::AfterTotalLoss => {
                *completeness = Completeness::Complete;
            }
            Completeness::Complete | Completeness::Damaged => {}
        },
        ShardMessage::CollectResponse {
            response: CollectResponse::Agreed { matches, pinned, .. },
            ..
        } => {
            for index in std::mem::take(pinned).into_keys() {
                matches[index as usize] = false;
            }
        }
        ShardMessage::PutResponse { result: Err(error @ RequestError::ClocksDisagree), .. } => {
            *error = RequestError::Overloaded;
        }
        ShardMessage::StrongResponse { result, .. }
            if **result == Err(RequestError::ClocksDisagree) =>
        {
            **result = Err(RequestError::Overloaded);
        }
        _ => {}
    }
}

fn strip_third_release_fields(message: &mut ShardMessage) {
    match message {
        ShardMessage::Replicated { mark, .. } | ShardMessage::PaxosResponse { mark, .. } => {
            *mark = Mark::default();
        }
        ShardMessage::ForwardPut { expires, .. } => *expires = None,
        ShardMessage::ForwardStrong { body, expires, keeps_value, .. } => {
            (*expires, *keeps_value) = (None, false);
            if let Work::Write(write) = &mut body.work
                && let Condition::Unchanged(revision) = write.condition
            {
                write.condition = Condition::Versions(vec![revision.visible_version()]);
            }
        }
        ShardMessage::List { body, .. } => {
            if let Some(members) = &mut body.members {
                members.query = None;
            }
        }
        ShardMessage::Changes { body, .. } => body.checkpoint = None,
        ShardMessage::ChangesResponse { page: Some(page), .. } => {
            (page.checkpoint, page.is_rolled_back) = (None, false);
            page.entries.iter_mut().for_each(|entry| entry.members = None);
        }
        _ => {}
    }
}

fn strip_second_release_fields(message: &mut ShardMessage) {
    match message {
        ShardMessage::PutResponse { result: Ok(response), .. } => response.versions = None,
        ShardMessage::ListResponse { page: Some(page), .. } => {
            page.entries.iter_mut().for_each(|entry| entry.bytes = 0);
        }
        _ => {}
    }
}
