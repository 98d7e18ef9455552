//! Messages of a collection round.
//!
//! The length of lists is checked while they are read, as in exchanges.

use bytes::Bytes;
use stator_core::identity::ActorId;
use stator_core::merkle::TreeSum;
use stator_core::protocol::collect::{
    Candidate, CollectRequest, CollectResponse, CollectRound, MAX_CANDIDATES,
};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::token::{Partition, Token};

use super::field::{bounded, known};
use super::generated::peer::{
    Agreed, Collect, Collected, Drop, PinnedCandidate, collect::Ask, collected::Answer,
};
use crate::error::WireError;

/// The length of a sum or a token in bytes.
const WIDE: usize = 16;
/// The length of a candidate in bytes: a token and a sum.
const CANDIDATE: usize = 2 * WIDE;
/// The most ids in one message: one for each owner.
const MAX_LIVE: usize = 256;

impl Collect {
    pub(super) fn of(
        request: RequestId,
        (ring, partition, round): (RingVersion, Partition, CollectRound),
        ask: &CollectRequest,
    ) -> Self {
        let ask = match ask {
            CollectRequest::Round => Ask::GetRound(()),
            CollectRequest::Agree(candidates) => Ask::Agree(from_candidates(candidates)),
            CollectRequest::Confirm => Ask::Confirm(()),
            CollectRequest::Drop { candidates, live } => Ask::Drop(Drop {
                candidates: from_candidates(candidates),
                live: live.iter().map(|actor| actor.get()).collect(),
            }),
        };
        Self {
            request: request.to_bits(),
            ring: ring.0,
            partition: partition.get(),
            round: round.0,
            ask: Some(ask),
        }
    }
}

impl TryFrom<Collect> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Collect) -> Result<Self, WireError> {
        let ask = match known("collect.ask", message.ask)? {
            Ask::GetRound(()) => CollectRequest::Round,
            Ask::Agree(candidates) => CollectRequest::Agree(candidates_of(&candidates)?),
            Ask::Confirm(()) => CollectRequest::Confirm,
            Ask::Drop(Drop { candidates, live }) => {
                bounded("collect.live", live.len(), MAX_LIVE)?;
                CollectRequest::Drop {
                    candidates: candidates_of(&candidates)?,
                    live: live.into_iter().map(ActorId::new).collect(),
                }
            }
        };
        Ok(Self::Collect {
            request: RequestId::from_bits(message.request),
            ring: RingVersion(message.ring),
            partition: Partition::new(message.partition),
            round: CollectRound(message.round),
            body: ask,
        })
    }
}

impl Collected {
    pub(super) fn of(
        request: RequestId,
        (partition, round): (Partition, CollectRound),
        answer: &CollectResponse,
    ) -> Self {
        let answer = match answer {
            CollectResponse::Declined => Answer::Declined(()),
            CollectResponse::Round => Answer::AtRound(()),
            CollectResponse::Agreed { matches: same, live, pinned } => Answer::Agreed(Agreed {
                same: (0..)
                    .zip(same)
                    .map(|(index, &same)| same && !pinned.contains_key(&index))
                    .collect(),
                live: live.map(ActorId::get),
                pinned: pinned
                    .iter()
                    .map(|(&index, actor)| PinnedCandidate { index, actor: actor.get() })
                    .collect(),
            }),
            CollectResponse::Confirmed => Answer::Confirmed(()),
            CollectResponse::Dropped => Answer::Dropped(()),
        };
        let (request, partition, round) = (request.to_bits(), partition.get(), round.0);
        Self { request, partition, round, answer: Some(answer) }
    }
}

impl TryFrom<Collected> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Collected) -> Result<Self, WireError> {
        let answer = match known("collected.answer", message.answer)? {
            Answer::Declined(()) => CollectResponse::Declined,
            Answer::AtRound(()) => CollectResponse::Round,
            Answer::Agreed(Agreed { mut same, live, pinned }) => {
                bounded("collected.same", same.len(), MAX_CANDIDATES)?;
                for candidate in &pinned {
                    *known("collected.pinned", same.get_mut(candidate.index as usize))? = true;
                }
                let pinned = pinned.iter().map(|it| (it.index, ActorId::new(it.actor))).collect();
                CollectResponse::Agreed { matches: same, live: live.map(ActorId::new), pinned }
            }
            Answer::Confirmed(()) => CollectResponse::Confirmed,
            Answer::Dropped(()) => CollectResponse::Dropped,
        };
        Ok(Self::CollectResponse {
            request: RequestId::from_bits(message.request),
            partition: Partition::new(message.partition),
            round: CollectRound(message.round),
            response: answer,
        })
    }
}

fn from_candidates(candidates: &[Candidate]) -> Bytes {
    let mut bytes = Vec::with_capacity(candidates.len() * CANDIDATE);
    for candidate in candidates {
        bytes.extend(candidate.token.to_be_bytes());
        bytes.extend(candidate.sum.to_bits().to_be_bytes());
    }
    bytes.into()
}

fn candidates_of(bytes: &Bytes) -> Result<Vec<Candidate>, WireError> {
    let (numbers, rest) = bytes.as_chunks::<WIDE>();
    let (pairs, odd) = numbers.as_chunks::<2>();
    if !rest.is_empty() || !odd.is_empty() || pairs.len() > MAX_CANDIDATES {
        return Err(WireError::Length {
            field: "collect.candidates",
            found: bytes.len(),
            expected: MAX_CANDIDATES * CANDIDATE,
        });
    }
    let number = |bytes: &[u8; WIDE]| u128::from_be_bytes(*bytes);
    let candidate = |[token, sum]: &[[u8; WIDE]; 2]| Candidate {
        token: Token::new(number(token)),
        sum: TreeSum::from_bits(number(sum)),
    };
    Ok(pairs.iter().map(candidate).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An older leader would fold the run of the pinned id, which would then count twice.
    #[test]
    fn a_pinned_candidate_differs_for_a_node_that_knows_no_pins() {
        let pinned = [(1, ActorId::new(7))].into();
        let answer = CollectResponse::Agreed { matches: vec![true, true], live: None, pinned };
        let message =
            Collected::of(RequestId::from_bits(1), (Partition::new(0), CollectRound(1)), &answer);
        assert!(
            matches!(message.answer, Some(Answer::Agreed(agreed)) if agreed.same == [true, false])
        );
    }
}
