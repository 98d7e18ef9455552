//! A bucket's properties, including when and on which node it was created and last changed.

use stator_core::bucket::{
    BucketFact, Choice, Choices, FixedProperties, LastChanges, Moment, MutableProperties,
};
use stator_core::identity::NodeId;
use stator_core::time::Stamp;

use super::code::Code;
use super::field::{Field, positive_byte, required};
use super::generated::common::Span;
use super::generated::peer::{BucketFactMessage, ChoiceMessage, MomentMessage};
use crate::error::WireError;

impl From<(Stamp, NodeId)> for MomentMessage {
    fn from((stamp, node): (Stamp, NodeId)) -> Self {
        Self { stamp: stamp.to_bits(), node: node.get() }
    }
}

pub(super) fn moment(
    field: Field,
    message: Option<MomentMessage>,
) -> Result<(Stamp, NodeId), WireError> {
    let MomentMessage { stamp, node } = required(field, message)?;
    Ok((Stamp::from_bits(stamp), NodeId::new(node)))
}

/// Decodes a list of stamps. Those that it leaves out are taken from `defaults`.
pub(super) fn moments<const COUNT: usize>(
    mut defaults: [Moment; COUNT],
    messages: Vec<MomentMessage>,
) -> [Moment; COUNT] {
    for (moment, MomentMessage { stamp, node }) in defaults.iter_mut().zip(messages) {
        *moment = (Stamp::from_bits(stamp), NodeId::new(node));
    }
    defaults
}

fn choice_message<T>(choice: Option<Choice<T>>, encode: fn(T) -> u32) -> Option<ChoiceMessage> {
    choice.map(|Choice { at, value }| ChoiceMessage { at: Some(at.into()), value: encode(value) })
}

fn choice<T>(
    field: Field,
    message: Option<ChoiceMessage>,
    decode: fn(Field, u32) -> Result<T, WireError>,
) -> Result<Option<Choice<T>>, WireError> {
    let Some(ChoiceMessage { at, value }) = message else { return Ok(None) };
    Ok(Some(Choice { at: moment(field, at)?, value: decode(field, value)? }))
}

impl From<&BucketFact> for BucketFactMessage {
    fn from(fact: &BucketFact) -> Self {
        Self {
            n: fact.fixed.n.into(),
            conflicts: fact.fixed.conflicts.code(),
            cluster_replicas: fact.cluster_replicas.map_or(0, u32::from),
            created_at: Some(fact.created_at.into()),
            quorum: Some((&fact.mutable.quorum).into()),
            ttl: fact.mutable.ttl.map(Span::from),
            max_siblings: fact.mutable.max_siblings,
            changed_at: Some(fact.last_changes.latest().into()),
            parts: match fact.last_changes.common() {
                Some(_) => Vec::new(),
                None => fact.last_changes.groups().map(MomentMessage::from).into(),
            },
            properties: if fact.last_changes.grouped() == fact.last_changes {
                Vec::new()
            } else {
                fact.last_changes.0.map(MomentMessage::from).into()
            },
            chosen_n: choice_message(fact.choices.n, u32::from),
            chosen_conflicts: choice_message(fact.choices.conflicts, Code::code),
        }
    }
}

impl TryFrom<BucketFactMessage> for BucketFact {
    type Error = WireError;

    fn try_from(fact: BucketFactMessage) -> Result<Self, WireError> {
        let latest = moment("bucket_fact.changed_at", fact.changed_at)?;
        let grouped = LastChanges::from_groups(moments([latest; _], fact.parts));
        Ok(Self {
            fixed: FixedProperties {
                conflicts: Code::from_code("bucket_fact.conflicts", fact.conflicts)?,
                n: positive_byte("bucket_fact.n", fact.n)?,
            },
            cluster_replicas: (fact.cluster_replicas > 0)
                .then(|| positive_byte("bucket_fact.cluster_replicas", fact.cluster_replicas))
                .transpose()?,
            created_at: moment("bucket_fact.created_at", fact.created_at)?,
            mutable: MutableProperties {
                quorum: required("bucket_fact.quorum", fact.quorum)?.try_into()?,
                ttl: fact.ttl.map(|span| span.duration("bucket_fact.ttl")).transpose()?,
                max_siblings: fact.max_siblings,
            },
            last_changes: LastChanges(moments(grouped.0, fact.properties)),
            choices: Choices {
                n: choice("bucket_fact.chosen_n", fact.chosen_n, positive_byte)?,
                conflicts: choice(
                    "bucket_fact.chosen_conflicts",
                    fact.chosen_conflicts,
                    Code::from_code,
                )?,
            },
        })
    }
}
