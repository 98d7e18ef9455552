//! Messages of an exchange, in which two replicas of a partition compare their data.
//!
//! List lengths are checked during decoding, so that a peer can't demand more work than one step of an
//! exchange allows.

use bytes::{BufMut, Bytes, BytesMut};
use stator_core::encoded::EncodedState;
use stator_core::identity::BootNumber;
use stator_core::merkle::{BranchSet, FAN_OUT, LEAVES, LeafIndex, TreeSum};
use stator_core::object::ObjectKey;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, LeafItem, MAX_LEAVES_PER_REQUEST,
    MAX_RANGES_PER_REQUEST, MAX_STATES_PER_REQUEST, RequestId, ShardMessage,
};
use stator_core::ring::RingVersion;
use stator_core::token::{Partition, Token};

use super::field::{check_len, encode_object_key, known_kind, object_key};
use super::generated::peer::{
    Exchange, ExchangeResponseMessage, NamedState, Numbers, RangePage, Ranges, States,
    exchange::Body, exchange_response_message::Response,
};
use crate::error::WireError;

/// The length of a sum or a token in bytes.
const U128_LEN: usize = 16;
/// The length of an item in bytes: a token and half a sum.
const ITEM_LEN: usize = U128_LEN + 8;

impl Exchange {
    pub(super) fn new(
        request: RequestId,
        ring: RingVersion,
        partition: Partition,
        round: CollectRound,
        body: &ExchangeRequest,
    ) -> Self {
        let body = match body {
            ExchangeRequest::Root(sum) => Body::Root(encode_sum(*sum)),
            ExchangeRequest::Leaves(branches) => Body::Leaves(branches.0),
            ExchangeRequest::Items(leaves) => {
                let numbers = leaves.iter().map(|leaf| leaf.get().into()).collect();
                Body::Items(Numbers { numbers })
            }
            ExchangeRequest::States(tokens) => Body::States(encode_tokens(tokens.iter().copied())),
            ExchangeRequest::Ranges { ranges, page_bytes } => {
                let tokens = encode_tokens(ranges.iter().flat_map(|&(first, last)| [first, last]));
                Body::Ranges(Ranges { tokens, page_bytes: *page_bytes })
            }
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

impl TryFrom<Exchange> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Exchange) -> Result<Self, WireError> {
        let body = match known_kind("exchange.body", message.body)? {
            Body::Root(sum) => ExchangeRequest::Root(decode_sum("exchange.root", &sum)?),
            Body::Leaves(branches) => ExchangeRequest::Leaves(BranchSet(branches)),
            Body::Items(leaves) => ExchangeRequest::Items(decode_leaf_indices(&leaves.numbers)?),
            Body::States(tokens) => ExchangeRequest::States(decode_tokens(
                "exchange.states",
                &tokens,
                1,
                MAX_STATES_PER_REQUEST,
            )?),
            Body::Ranges(Ranges { tokens, page_bytes }) => {
                let bounds = decode_tokens("exchange.ranges", &tokens, 2, MAX_RANGES_PER_REQUEST)?;
                let ranges =
                    bounds.as_chunks().0.iter().map(|&[first, last]| (first, last)).collect();
                ExchangeRequest::Ranges { ranges, page_bytes }
            }
        };
        Ok(Self::Exchange {
            request: RequestId::from_bits(message.request),
            ring: RingVersion(message.ring),
            partition: Partition::new(message.partition),
            round: CollectRound(message.round),
            body,
        })
    }
}

impl ExchangeResponseMessage {
    pub(super) fn new(
        request: RequestId,
        round: CollectRound,
        completeness: Completeness,
        response: &ExchangeResponse,
    ) -> Self {
        let response = match response {
            ExchangeResponse::NotReady => Response::NotReady(()),
            ExchangeResponse::Same => Response::Same(()),
            ExchangeResponse::Branches(sums) => Response::Branches(encode_sums(sums)),
            ExchangeResponse::Leaves(sums) => Response::Leaves(encode_sums(sums)),
            ExchangeResponse::Items(items) => Response::Items(encode_items(items)),
            ExchangeResponse::States { token_count, states } => {
                let states =
                    states.iter().map(|(key, state)| encode_named_state(key, state)).collect();
                Response::States(States { token_count: *token_count, states })
            }
            ExchangeResponse::Page { states, next } => {
                let states =
                    states.iter().map(|(key, state)| encode_named_state(key, state)).collect();
                Response::Page(RangePage { states, next: encode_tokens(next.iter().copied()) })
            }
        };
        let request = request.to_bits();
        Self {
            request,
            round: round.0,
            is_readable: !matches!(completeness, Completeness::Lost(_)),
            response: Some(response),
            omits_damaged: completeness == Completeness::Damaged,
            total_loss: completeness.reports_total_loss().then_some(()),
            was_reset: matches!(completeness, Completeness::Reset { .. }),
            lost_at_boot: match completeness {
                Completeness::Lost(boot) | Completeness::Reset { lost_at: boot, .. } => boot.0,
                Completeness::Complete | Completeness::Damaged | Completeness::AfterTotalLoss => 0,
            },
        }
    }
}

impl TryFrom<ExchangeResponseMessage> for ShardMessage {
    type Error = WireError;

    fn try_from(message: ExchangeResponseMessage) -> Result<Self, WireError> {
        let response = match known_kind("exchange_response.response", message.response)? {
            Response::NotReady(()) => ExchangeResponse::NotReady,
            Response::Same(()) => ExchangeResponse::Same,
            Response::Branches(sums) => ExchangeResponse::Branches(decode_sums(
                "exchange_response.branches",
                &sums,
                FAN_OUT,
            )?),
            Response::Leaves(sums) => {
                ExchangeResponse::Leaves(decode_sums("exchange_response.leaves", &sums, LEAVES)?)
            }
            Response::Items(items) => ExchangeResponse::Items(decode_items(&items)?),
            Response::States(States { token_count, states }) => {
                let states =
                    states.into_iter().map(decode_named_state).collect::<Result<_, _>>()?;
                ExchangeResponse::States { token_count, states }
            }
            Response::Page(RangePage { states, next }) => ExchangeResponse::Page {
                states: states.into_iter().map(decode_named_state).collect::<Result<_, _>>()?,
                next: decode_tokens("exchange_response.next", &next, 1, 1)?.pop(),
            },
        };
        Ok(Self::ExchangeResponse {
            request: RequestId::from_bits(message.request),
            round: CollectRound(message.round),
            completeness: match (message.is_readable, message.omits_damaged) {
                (false, _) => Completeness::Lost(BootNumber(message.lost_at_boot)),
                (true, true) => Completeness::Damaged,
                (true, false) if message.was_reset => Completeness::Reset {
                    lost_at: BootNumber(message.lost_at_boot),
                    is_acknowledged: message.total_loss.is_none(),
                },
                (true, false) if message.total_loss.is_some() => Completeness::AfterTotalLoss,
                (true, false) => Completeness::Complete,
            },
            response,
        })
    }
}

/// Encodes a list of sums as a 2-byte count, a bitmap that marks the non-empty sums, and then the non-empty
/// sums themselves. This saves space in sparse partitions, where most leaves are empty.
pub(super) fn encode_sums(sums: &[TreeSum]) -> Bytes {
    let is_nonempty = |sum: &TreeSum| *sum != TreeSum::default();
    let mut bytes = BytesMut::new();
    bytes.put_u16(sums.len() as u16);
    for chunk in sums.chunks(8) {
        let bits = chunk.iter().enumerate();
        bytes.put_u8(bits.fold(0, |bits, (index, sum)| bits | u8::from(is_nonempty(sum)) << index));
    }
    sums.iter().filter(|sum| is_nonempty(sum)).for_each(|sum| bytes.put_u128(sum.to_bits()));
    bytes.freeze()
}

pub(super) fn decode_sums(
    field: &'static str,
    bytes: &Bytes,
    max_count: usize,
) -> Result<Vec<TreeSum>, WireError> {
    let length_error =
        || WireError::Length { field, actual: bytes.len(), expected: max_count * U128_LEN };
    let (count, rest) = bytes.split_first_chunk::<2>().ok_or_else(length_error)?;
    let count = usize::from(u16::from_be_bytes(*count));
    let (bitmap, rest) = rest.split_at_checked(count.div_ceil(8)).ok_or_else(length_error)?;
    let (nonempty_sums, rest) = rest.as_chunks::<U128_LEN>();
    let mut nonempty_sums = nonempty_sums.iter();
    if count > max_count || !rest.is_empty() {
        return Err(length_error());
    }
    let mut sums = Vec::with_capacity(count);
    for index in 0..count {
        let sum = match bitmap[index / 8] >> (index % 8) & 1 {
            0 => TreeSum::default(),
            _ => TreeSum::from_bits(u128::from_be_bytes(
                *nonempty_sums.next().ok_or_else(length_error)?,
            )),
        };
        sums.push(sum);
    }
    if nonempty_sums.next().is_some() { Err(length_error()) } else { Ok(sums) }
}

fn encode_sum(sum: TreeSum) -> Bytes {
    Bytes::copy_from_slice(&sum.to_bits().to_be_bytes())
}

fn decode_sum(field: &'static str, bytes: &Bytes) -> Result<TreeSum, WireError> {
    match bytes[..].try_into() {
        Ok(sum) => Ok(TreeSum::from_bits(u128::from_be_bytes(sum))),
        Err(_) => Err(WireError::Length { field, actual: bytes.len(), expected: U128_LEN }),
    }
}

fn decode_leaf_indices(numbers: &[u32]) -> Result<Vec<LeafIndex>, WireError> {
    check_len("exchange.items", numbers.len(), MAX_LEAVES_PER_REQUEST)?;
    let leaf = |&number: &u32| u16::try_from(number).ok().and_then(LeafIndex::new);
    let unknown =
        |number: u32| WireError::UnknownValue { field: "exchange.items", value: number.into() };
    numbers.iter().map(|number| leaf(number).ok_or_else(|| unknown(*number))).collect()
}

fn encode_tokens(tokens: impl Iterator<Item = Token>) -> Bytes {
    tokens.flat_map(Token::to_be_bytes).collect()
}

/// Decodes at most `max_groups` groups of tokens.
fn decode_tokens(
    field: &'static str,
    bytes: &Bytes,
    group_size: usize,
    max_groups: usize,
) -> Result<Vec<Token>, WireError> {
    let (tokens, rest) = bytes.as_chunks::<U128_LEN>();
    if !rest.is_empty()
        || !tokens.len().is_multiple_of(group_size)
        || tokens.len() > group_size * max_groups
    {
        return Err(WireError::Length {
            field,
            actual: bytes.len(),
            expected: group_size * max_groups * U128_LEN,
        });
    }
    Ok(tokens.iter().map(|token| Token::new(u128::from_be_bytes(*token))).collect())
}

fn encode_items(items: &[LeafItem]) -> Bytes {
    let mut bytes = Vec::with_capacity(items.len() * ITEM_LEN);
    for item in items {
        bytes.extend(item.token.to_be_bytes());
        bytes.extend(item.sum.to_be_bytes());
    }
    bytes.into()
}

fn decode_items(bytes: &Bytes) -> Result<Vec<LeafItem>, WireError> {
    let (items, rest) = bytes.as_chunks::<ITEM_LEN>();
    if !rest.is_empty() {
        return Err(WireError::Length {
            field: "exchange_response.items",
            actual: bytes.len(),
            expected: items.len() * ITEM_LEN,
        });
    }
    let item = |item: &[u8; ITEM_LEN]| {
        let (token, sum) = item.split_first_chunk::<U128_LEN>()?;
        let token = Token::new(u128::from_be_bytes(*token));
        Some(LeafItem { token, sum: u64::from_be_bytes(sum.try_into().ok()?) })
    };
    Ok(items.iter().filter_map(item).collect())
}

pub(super) fn encode_named_state(key: &ObjectKey, state: &EncodedState) -> NamedState {
    let (bucket, key) = encode_object_key(key);
    NamedState { bucket, key, state: state.as_bytes().clone() }
}

pub(super) fn decode_named_state(
    message: NamedState,
) -> Result<(ObjectKey, EncodedState), WireError> {
    let key = object_key("exchange_response.states", message.bucket, message.key)?;
    Ok((key, EncodedState::from_bytes(message.state)))
}
