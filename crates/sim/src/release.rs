//! The releases that a simulated node may run, and the messages and fields that each of them knows.
//!
//! An old node runs the current core with newer features disabled, so it has none of its release's bugs. The
//! lists here come from the releases' schemas instead of the table in [`stator_core::feature`], so that they
//! can expose mistakes in that table.

use std::sync::Arc;

use stator_core::bucket::Choices;
use stator_core::feature::{DataFormat, FEATURE_LEVEL};
use stator_core::identity::{BootNumber, NodeId};
use stator_core::membership::MembershipMessage;
use stator_core::membership::facts::Facts;
use stator_core::protocol::collect::CollectResponse;
use stator_core::protocol::message::{Completeness, ShardMessage};
use stator_core::protocol::request::{NewValue, Precedence, RequestError};
use stator_core::ring::RingVersion;
use stator_core::ring::view::View;
use stator_core::time::Stamp;
use stator_core::types::Edit;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// Commit 07872f8f, the oldest that can connect.
    V0_2,
    /// Commit 786be118: adds regions, cancelled ring changes and the ranks of collections.
    V0_3,
    /// Commit 7a407c4f: adds commands, exact deletes and renewals.
    V0_4,
    Current,
}

impl Release {
    pub const fn feature_level(self) -> u32 {
        match self {
            Self::V0_2 => 5,
            Self::V0_3 => 7,
            Self::V0_4 => 8,
            Self::Current => FEATURE_LEVEL,
        }
    }

    /// The newest data format that the release reads.
    pub const fn format(self) -> DataFormat {
        match self {
            Self::V0_2 => DataFormat::FIRST,
            Self::V0_3 => DataFormat::SECOND,
            Self::V0_4 => DataFormat::THIRD,
            Self::Current => DataFormat::CURRENT,
        }
    }

    /// Disables features newer than this release, by making all `nodes` appear in `view` at this release's
    /// feature level.
    pub fn restrict(self, view: &mut Arc<View>, nodes: &[NodeId]) {
        if self.feature_level() < FEATURE_LEVEL {
            let levels = nodes.iter().map(|&node| (node, self.feature_level()));
            Arc::make_mut(view).feature_levels = Arc::new(levels.collect());
        }
    }

    /// Whether the release can decode the message. A node ignores the others.
    pub fn decodes(self, message: &ShardMessage) -> bool {
        let first_release = match message {
            ShardMessage::ForwardPut { body, .. } => match &body.value {
                NewValue::Command(_) => Self::V0_4,
                NewValue::Typed(change) => match change.edits[..] {
                    [Edit::Renew(_)] => Self::V0_4,
                    [Edit::Trim(_) | Edit::ClearSeen] => Self::V0_3,
                    _ => Self::V0_2,
                },
                _ => Self::V0_2,
            },
            ShardMessage::Read { members: Some(_), .. } => Self::V0_4,
            ShardMessage::Replicate { state, more_rows, .. }
                if !more_rows.is_empty()
                    || state.decode().is_ok_and(|state| state.needs_third_format()) =>
            {
                Self::V0_4
            }
            ShardMessage::Replicate { .. }
            | ShardMessage::Replicated { .. }
            | ShardMessage::Read { .. }
            | ShardMessage::ReadResponse { .. }
            | ShardMessage::PutResponse { .. }
            | ShardMessage::List { .. }
            | ShardMessage::ListResponse { .. }
            | ShardMessage::Keys { .. }
            | ShardMessage::KeysResponse { .. }
            | ShardMessage::Changes { .. }
            | ShardMessage::ChangesResponse { .. }
            | ShardMessage::Paxos { .. }
            | ShardMessage::PaxosResponse { .. }
            | ShardMessage::ForwardStrong { .. }
            | ShardMessage::StrongResponse { .. }
            | ShardMessage::Exchange { .. }
            | ShardMessage::ExchangeResponse { .. }
            | ShardMessage::Collect { .. }
            | ShardMessage::CollectResponse { .. }
            | ShardMessage::Probe { .. }
            | ShardMessage::ProbeResponse { .. } => Self::V0_2,
        };
        self >= first_release
    }

    /// Clears the fields that the release neither writes nor reads.
    pub fn strip(self, message: &mut ShardMessage) {
        if self < Self::V0_4 {
            strip_fields_of_0_4(message);
        }
        if self < Self::V0_3 {
            strip_fields_of_0_3(message);
        }
    }

    /// Returns the name of a fact in the message that the release would reject or lose, if there is one.
    pub fn unknown_fact(self, message: &MembershipMessage) -> Option<&'static str> {
        let facts: &Facts = match message {
            MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } => facts,
            _ => return None,
        };
        (facts.change.halted.0 != 0 && self < Self::V0_3).then_some("a halted change")
    }

    /// Clears the fields that the release neither sends nor saves.
    pub fn strip_facts(self, facts: &mut Facts) {
        if self == Self::Current {
            return;
        }
        facts.access.group_limits();
        facts.change.restored = RingVersion::NONE;
        for bucket in facts.buckets.values_mut() {
            bucket.last_changes = bucket.last_changes.grouped();
            if self < Self::V0_4 {
                bucket.choices = Choices::default();
            }
        }
        for node in facts.nodes.values_mut() {
            node.format = node.format.min(self.format());
        }
    }

    /// Like [`Self::strip`], but for membership messages. Also caps the peers' feature levels at the
    /// release's own, so that an old node refuses operator requests for newer features.
    pub fn strip_gossip(self, message: &mut MembershipMessage) {
        match message {
            MembershipMessage::Heartbeat { feature_level, .. } => {
                *feature_level = self.feature_level().min(*feature_level);
            }
            MembershipMessage::Delta { facts, .. } | MembershipMessage::Push { facts, .. } => {
                self.strip_facts(facts);
            }
            _ => {}
        }
    }
}

fn strip_fields_of_0_4(message: &mut ShardMessage) {
    if let ShardMessage::ForwardPut { clock, .. } = message {
        *clock = Stamp::default();
    }
    if let ShardMessage::ForwardPut { body, .. } = message
        && !matches!(body.precedence, Precedence::Newest | Precedence::AboveSeen)
    {
        body.precedence = Precedence::Newest;
    }
}

fn strip_fields_of_0_3(message: &mut ShardMessage) {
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
