//! Messages between membership actors: heartbeats, gossip and ring changes.

use stator_core::membership::MembershipMessage;
use stator_core::membership::clocks::ClockSample;
use stator_core::membership::facts::FactsDigest;
use stator_core::ring::RingVersion;
use stator_core::time::{Instant, Now, WallTime};

use super::field::{known_kind, required};
use super::generated::peer::{
    Clock, Delta, FactsDigestMessage, Heartbeat, MembershipFrame, Push, Register,
    membership_frame::Kind as MembershipKind,
};
use crate::error::WireError;

impl From<ClockSample> for Clock {
    fn from(ClockSample { sent_at, echo }: ClockSample) -> Self {
        let echo = echo.map(Instant::as_micros);
        Self { instant: sent_at.instant.as_micros(), wall: sent_at.wall.as_millis(), echo }
    }
}

impl From<Clock> for ClockSample {
    fn from(Clock { instant, wall, echo }: Clock) -> Self {
        let sent_at =
            Now { instant: Instant::from_micros(instant), wall: WallTime::from_millis(wall) };
        Self { sent_at, echo: echo.map(Instant::from_micros) }
    }
}

impl From<&MembershipMessage> for MembershipFrame {
    fn from(message: &MembershipMessage) -> Self {
        let kind = match message {
            &MembershipMessage::Heartbeat {
                sequence,
                echo,
                wants_response,
                feature_level,
                clock,
            } => {
                let clock = clock.map(Into::into);
                MembershipKind::Heartbeat(Heartbeat {
                    sequence,
                    echo,
                    wants_response,
                    feature_level,
                    clock,
                })
            }
            &MembershipMessage::Probe { fingerprint } => MembershipKind::Probe(fingerprint),
            MembershipMessage::Digest(digest) => MembershipKind::Digest(digest.into()),
            MembershipMessage::Delta { facts, wants } => MembershipKind::Delta(Delta {
                facts: Some(facts.as_ref().into()),
                wants: wants.as_ref().map(FactsDigestMessage::from),
            }),
            MembershipMessage::Push { number, facts } => {
                MembershipKind::Push(Push { number: *number, facts: Some(facts.as_ref().into()) })
            }
            MembershipMessage::PushAck { number } => MembershipKind::PushAck(*number),
            MembershipMessage::Register { base, message } => {
                MembershipKind::Register(Register { base: base.0, message: Some(message.into()) })
            }
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<MembershipFrame> for MembershipMessage {
    type Error = WireError;

    fn try_from(frame: MembershipFrame) -> Result<Self, WireError> {
        Ok(match known_kind("membership_message.kind", frame.kind)? {
            MembershipKind::Heartbeat(Heartbeat {
                sequence,
                echo,
                wants_response,
                feature_level,
                clock,
            }) => Self::Heartbeat {
                sequence,
                echo,
                wants_response,
                feature_level,
                clock: clock.map(Into::into),
            },
            MembershipKind::Probe(fingerprint) => Self::Probe { fingerprint },
            MembershipKind::Digest(digest) => Self::Digest(digest.try_into()?),
            MembershipKind::Delta(Delta { facts, wants }) => Self::Delta {
                facts: Box::new(required("delta.facts", facts)?.try_into()?),
                wants: wants.map(FactsDigest::try_from).transpose()?,
            },
            MembershipKind::Push(Push { number, facts }) => {
                Self::Push { number, facts: Box::new(required("push.facts", facts)?.try_into()?) }
            }
            MembershipKind::PushAck(number) => Self::PushAck { number },
            MembershipKind::Register(Register { base, message }) => Self::Register {
                base: RingVersion(base),
                message: required("register.message", message)?.try_into()?,
            },
        })
    }
}
