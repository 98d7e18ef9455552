//! Messages of a collection round.
//!
//! List lengths are checked during decoding, as in exchanges.

use bytes::Bytes;
use stator_core::identity::ActorId;
use stator_core::merkle::TreeSum;
use stator_core::protocol::collect::{
    Candidate, CollectRequest, CollectResponse, CollectRound, MAX_CANDIDATES,
};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::token::{Partition, Token};

use super::field::{check_len, known_kind};
use super::generated::peer::{
    Agreed, Collect, CollectResponseMessage, Drop, PinnedCandidate, collect::Body,
    collect_response_message::Response,
};
use crate::error::WireError;

/// The length of a sum or a token in bytes.
const U128_LEN: usize = 16;
/// The length of a candidate in bytes: a token and a sum.
const CANDIDATE_LEN: usize = 2 * U128_LEN;
/// The maximum number of live actor ids in a message: one per owner.
const MAX_LIVE_ACTORS: usize = 256;

impl Collect {
    pub(super) fn new(
        request: RequestId,
        ring: RingVersion,
        partition: Partition,
        round: CollectRound,
        body: &CollectRequest,
    ) -> Self {
        let body = match body {
            CollectRequest::Round => Body::GetRound(()),
            CollectRequest::Agree(candidates) => Body::Agree(encode_candidates(candidates)),
            CollectRequest::Confirm => Body::Confirm(()),
            CollectRequest::Drop { candidates, live } => Body::Drop(Drop {
                candidates: encode_candidates(candidates),
                live: live.iter().map(|actor| actor.get()).collect(),
            }),
        };
        Self {
            request: request.to_bits(),
            ring: ring.0,
            partition: partition.get(),
            round: round.0,
            body: Some(body),
        }
    }
}

impl TryFrom<Collect> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Collect) -> Result<Self, WireError> {
        let body = match known_kind("collect.body", message.body)? {
            Body::GetRound(()) => CollectRequest::Round,
            Body::Agree(candidates) => CollectRequest::Agree(decode_candidates(&candidates)?),
            Body::Confirm(()) => CollectRequest::Confirm,
            Body::Drop(Drop { candidates, live }) => {
                check_len("collect.live", live.len(), MAX_LIVE_ACTORS)?;
                CollectRequest::Drop {
                    candidates: decode_candidates(&candidates)?,
                    live: live.into_iter().map(ActorId::new).collect(),
                }
            }
        };
        Ok(Self::Collect {
            request: RequestId::from_bits(message.request),
            ring: RingVersion(message.ring),
            partition: Partition::new(message.partition),
            round: CollectRound(message.round),
            body,
        })
    }
}

impl CollectResponseMessage {
    pub(super) fn new(
        request: RequestId,
        partition: Partition,
        round: CollectRound,
        response: &CollectResponse,
    ) -> Self {
        let response = match response {
            CollectResponse::Declined => Response::Declined(()),
            CollectResponse::Round => Response::AtRound(()),
            CollectResponse::Agreed { matches, live, pinned } => Response::Agreed(Agreed {
                matches: (0..)
                    .zip(matches)
                    .map(|(index, &is_same)| is_same && !pinned.contains_key(&index))
                    .collect(),
                live: live.map(ActorId::get),
                pinned: pinned
                    .iter()
                    .map(|(&index, actor)| PinnedCandidate { index, actor: actor.get() })
                    .collect(),
            }),
            CollectResponse::Confirmed => Response::Confirmed(()),
            CollectResponse::Dropped => Response::Dropped(()),
        };
        let (request, partition, round) = (request.to_bits(), partition.get(), round.0);
        Self { request, partition, round, response: Some(response) }
    }
}

impl TryFrom<CollectResponseMessage> for ShardMessage {
    type Error = WireError;

    fn try_from(message: CollectResponseMessage) -> Result<Self, WireError> {
        let response = match known_kind("collect_response.response", message.response)? {
            Response::Declined(()) => CollectResponse::Declined,
            Response::AtRound(()) => CollectResponse::Round,
            Response::Agreed(Agreed { mut matches, live, pinned }) => {
                check_len("collect_response.matches", matches.len(), MAX_CANDIDATES)?;
                for candidate in &pinned {
                    *known_kind(
                        "collect_response.pinned",
                        matches.get_mut(candidate.index as usize),
                    )? = true;
                }
                let pinned = pinned
                    .iter()
                    .map(|candidate| (candidate.index, ActorId::new(candidate.actor)))
                    .collect();
                CollectResponse::Agreed { matches, live: live.map(ActorId::new), pinned }
            }
            Response::Confirmed(()) => CollectResponse::Confirmed,
            Response::Dropped(()) => CollectResponse::Dropped,
        };
        Ok(Self::CollectResponse {
            request: RequestId::from_bits(message.request),
            partition: Partition::new(message.partition),
            round: CollectRound(message.round),
            response,
        })
    }
}

fn encode_candidates(candidates: &[Candidate]) -> Bytes {
    let mut bytes = Vec::with_capacity(candidates.len() * CANDIDATE_LEN);
    for candidate in candidates {
        bytes.extend(candidate.token.to_be_bytes());
        bytes.extend(candidate.sum.to_bits().to_be_bytes());
    }
    bytes.into()
}

fn decode_candidates(bytes: &Bytes) -> Result<Vec<Candidate>, WireError> {
    let (numbers, rest) = bytes.as_chunks::<U128_LEN>();
    let (pairs, unpaired) = numbers.as_chunks::<2>();
    if !rest.is_empty() || !unpaired.is_empty() || pairs.len() > MAX_CANDIDATES {
        return Err(WireError::Length {
            field: "collect.candidates",
            actual: bytes.len(),
            expected: MAX_CANDIDATES * CANDIDATE_LEN,
        });
    }
    let to_u128 = |bytes: &[u8; U128_LEN]| u128::from_be_bytes(*bytes);
    let decode_candidate = |[token, sum]: &[[u8; U128_LEN]; 2]| Candidate {
        token: Token::new(to_u128(token)),
        sum: TreeSum::from_bits(to_u128(sum)),
    };
    Ok(pairs.iter().map(decode_candidate).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the candidate appeared to match, an older leader would fold the pinned actor's run, which would
    /// then be counted twice.
    #[test]
    fn pinned_candidate_appears_different_to_older_nodes() {
        let pinned = [(1, ActorId::new(7))].into();
        let response = CollectResponse::Agreed { matches: vec![true, true], live: None, pinned };
        let message = CollectResponseMessage::new(
            RequestId::from_bits(1),
            Partition::new(0),
            CollectRound(1),
            &response,
        );
        assert!(
            matches!(message.response, Some(Response::Agreed(agreed)) if agreed.matches == [true, false])
        );
    }
}
