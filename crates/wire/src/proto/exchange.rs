//! Messages of an exchange, in which two replicas of a partition compare their data.
//!
//! The length of lists is checked while they are read, so that no peer can demand more work than one
//! step of an exchange allows.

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

use super::field::{bounded, from_object_key, known, object_key};
use super::generated::peer::{
    Exchange, ExchangeAnswered, NamedState, Numbers, RangePage, Ranges, States, exchange::Ask,
    exchange_answered::Answer,
};
use crate::error::WireError;

/// The length of a sum or a token in bytes.
const WIDE: usize = 16;
/// The length of an item in bytes: a token and half a sum.
const ITEM: usize = WIDE + 8;

impl Exchange {
    pub(super) fn of(
        request: RequestId,
        (ring, partition, round): (RingVersion, Partition, CollectRound),
        ask: &ExchangeRequest,
    ) -> Self {
        let ask = match ask {
            ExchangeRequest::Root(sum) => Ask::Root(from_sum(*sum)),
            ExchangeRequest::Leaves(branches) => Ask::Leaves(branches.0),
            ExchangeRequest::Items(leaves) => {
                let numbers = leaves.iter().map(|leaf| leaf.get().into()).collect();
                Ask::Items(Numbers { numbers })
            }
            ExchangeRequest::States(tokens) => Ask::States(from_tokens(tokens.iter().copied())),
            ExchangeRequest::Ranges { ranges, page_bytes } => {
                let tokens = from_tokens(ranges.iter().flat_map(|&(first, last)| [first, last]));
                Ask::Ranges(Ranges { tokens, page_bytes: *page_bytes })
            }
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

impl TryFrom<Exchange> for ShardMessage {
    type Error = WireError;

    fn try_from(message: Exchange) -> Result<Self, WireError> {
        let ask = match known("exchange.ask", message.ask)? {
            Ask::Root(sum) => ExchangeRequest::Root(one_sum("exchange.root", &sum)?),
            Ask::Leaves(branches) => ExchangeRequest::Leaves(BranchSet(branches)),
            Ask::Items(leaves) => ExchangeRequest::Items(leaf_indices(&leaves.numbers)?),
            Ask::States(tokens) => ExchangeRequest::States(take_tokens(
                "exchange.states",
                &tokens,
                (1, MAX_STATES_PER_REQUEST),
            )?),
            Ask::Ranges(Ranges { tokens, page_bytes }) => {
                let ends = take_tokens("exchange.ranges", &tokens, (2, MAX_RANGES_PER_REQUEST))?;
                let ranges =
                    ends.as_chunks().0.iter().map(|&[first, last]| (first, last)).collect();
                ExchangeRequest::Ranges { ranges, page_bytes }
            }
        };
        Ok(Self::Exchange {
            request: RequestId::from_bits(message.request),
            ring: RingVersion(message.ring),
            partition: Partition::new(message.partition),
            round: CollectRound(message.round),
            body: ask,
        })
    }
}

impl ExchangeAnswered {
    pub(super) fn of(
        request: RequestId,
        round: CollectRound,
        has: Completeness,
        answer: &ExchangeResponse,
    ) -> Self {
        let answer = match answer {
            ExchangeResponse::NotReady => Answer::NotReady(()),
            ExchangeResponse::Same => Answer::Same(()),
            ExchangeResponse::Branches(sums) => Answer::Branches(from_sums(sums)),
            ExchangeResponse::Leaves(sums) => Answer::Leaves(from_sums(sums)),
            ExchangeResponse::Items(items) => Answer::Items(from_items(items)),
            ExchangeResponse::States { token_count: answered, states } => {
                let states = states.iter().map(|(key, state)| named(key, state)).collect();
                Answer::States(States { answered: *answered, states })
            }
            ExchangeResponse::Page { states, next } => {
                let states = states.iter().map(|(key, state)| named(key, state)).collect();
                Answer::Page(RangePage { states, next: from_tokens(next.iter().copied()) })
            }
        };
        let request = request.to_bits();
        Self {
            request,
            round: round.0,
            counts: !matches!(has, Completeness::Lost(_)),
            answer: Some(answer),
            leaves_out_damaged: has == Completeness::Damaged,
            was_reset: matches!(has, Completeness::Reset(_)),
            lost_at_boot: match has {
                Completeness::Lost(boot) | Completeness::Reset(boot) => boot.0,
                Completeness::Complete | Completeness::Damaged => 0,
            },
        }
    }
}

impl TryFrom<ExchangeAnswered> for ShardMessage {
    type Error = WireError;

    fn try_from(message: ExchangeAnswered) -> Result<Self, WireError> {
        let answer = match known("exchange_answered.answer", message.answer)? {
            Answer::NotReady(()) => ExchangeResponse::NotReady,
            Answer::Same(()) => ExchangeResponse::Same,
            Answer::Branches(sums) => {
                ExchangeResponse::Branches(sums_of("exchange_answered.branches", &sums, FAN_OUT)?)
            }
            Answer::Leaves(sums) => {
                ExchangeResponse::Leaves(sums_of("exchange_answered.leaves", &sums, LEAVES)?)
            }
            Answer::Items(items) => ExchangeResponse::Items(items_of(&items)?),
            Answer::States(States { answered, states }) => {
                let states = states.into_iter().map(unnamed).collect::<Result<_, _>>()?;
                ExchangeResponse::States { token_count: answered, states }
            }
            Answer::Page(RangePage { states, next }) => ExchangeResponse::Page {
                states: states.into_iter().map(unnamed).collect::<Result<_, _>>()?,
                next: take_tokens("exchange_answered.next", &next, (1, 1))?.pop(),
            },
        };
        Ok(Self::ExchangeResponse {
            request: RequestId::from_bits(message.request),
            round: CollectRound(message.round),
            completeness: match (message.counts, message.leaves_out_damaged) {
                (false, _) => Completeness::Lost(BootNumber(message.lost_at_boot)),
                (true, true) => Completeness::Damaged,
                (true, false) if message.was_reset => {
                    Completeness::Reset(BootNumber(message.lost_at_boot))
                }
                (true, false) => Completeness::Complete,
            },
            response: answer,
        })
    }
}

/// Encodes the number of sums (2 bytes), a bit for each that says whether it is not empty, and then
/// those sums. Most leaves of a partition with few objects are empty.
pub(super) fn from_sums(sums: &[TreeSum]) -> Bytes {
    let is_there = |sum: &TreeSum| *sum != TreeSum::default();
    let mut bytes = BytesMut::new();
    bytes.put_u16(sums.len() as u16);
    for eight in sums.chunks(8) {
        let bits = eight.iter().enumerate();
        bytes.put_u8(bits.fold(0, |bits, (at, sum)| bits | u8::from(is_there(sum)) << at));
    }
    sums.iter().filter(|sum| is_there(sum)).for_each(|sum| bytes.put_u128(sum.to_bits()));
    bytes.freeze()
}

pub(super) fn sums_of(
    field: &'static str,
    bytes: &Bytes,
    most: usize,
) -> Result<Vec<TreeSum>, WireError> {
    let wrong = || WireError::Length { field, found: bytes.len(), expected: most * WIDE };
    let (count, rest) = bytes.split_first_chunk::<2>().ok_or_else(wrong)?;
    let count = usize::from(u16::from_be_bytes(*count));
    let (bits, rest) = rest.split_at_checked(count.div_ceil(8)).ok_or_else(wrong)?;
    let (there, rest) = rest.as_chunks::<WIDE>();
    let mut there = there.iter();
    if count > most || !rest.is_empty() {
        return Err(wrong());
    }
    let mut sums = Vec::with_capacity(count);
    for at in 0..count {
        let sum = match bits[at / 8] >> (at % 8) & 1 {
            0 => TreeSum::default(),
            _ => TreeSum::from_bits(u128::from_be_bytes(*there.next().ok_or_else(wrong)?)),
        };
        sums.push(sum);
    }
    if there.next().is_some() { Err(wrong()) } else { Ok(sums) }
}

fn from_sum(sum: TreeSum) -> Bytes {
    Bytes::copy_from_slice(&sum.to_bits().to_be_bytes())
}

fn one_sum(field: &'static str, bytes: &Bytes) -> Result<TreeSum, WireError> {
    match bytes[..].try_into() {
        Ok(sum) => Ok(TreeSum::from_bits(u128::from_be_bytes(sum))),
        Err(_) => Err(WireError::Length { field, found: bytes.len(), expected: WIDE }),
    }
}

fn leaf_indices(numbers: &[u32]) -> Result<Vec<LeafIndex>, WireError> {
    bounded("exchange.items", numbers.len(), MAX_LEAVES_PER_REQUEST)?;
    let leaf = |&number: &u32| u16::try_from(number).ok().and_then(LeafIndex::new);
    let unknown =
        |number: u32| WireError::UnknownValue { field: "exchange.items", value: number.into() };
    numbers.iter().map(|number| leaf(number).ok_or_else(|| unknown(*number))).collect()
}

fn from_tokens(tokens: impl Iterator<Item = Token>) -> Bytes {
    tokens.flat_map(Token::to_be_bytes).collect()
}

/// Decodes at most `max_groups` groups of tokens.
fn take_tokens(
    field: &'static str,
    bytes: &Bytes,
    (group, max_groups): (usize, usize),
) -> Result<Vec<Token>, WireError> {
    let (tokens, rest) = bytes.as_chunks::<WIDE>();
    if !rest.is_empty() || !tokens.len().is_multiple_of(group) || tokens.len() > group * max_groups
    {
        return Err(WireError::Length {
            field,
            found: bytes.len(),
            expected: group * max_groups * WIDE,
        });
    }
    Ok(tokens.iter().map(|token| Token::new(u128::from_be_bytes(*token))).collect())
}

fn from_items(items: &[LeafItem]) -> Bytes {
    let mut bytes = Vec::with_capacity(items.len() * ITEM);
    for item in items {
        bytes.extend(item.token.to_be_bytes());
        bytes.extend(item.sum.to_be_bytes());
    }
    bytes.into()
}

fn items_of(bytes: &Bytes) -> Result<Vec<LeafItem>, WireError> {
    let (items, rest) = bytes.as_chunks::<ITEM>();
    if !rest.is_empty() {
        return Err(WireError::Length {
            field: "exchange_answered.items",
            found: bytes.len(),
            expected: items.len() * ITEM,
        });
    }
    let item = |item: &[u8; ITEM]| {
        let (token, sum) = item.split_first_chunk::<WIDE>()?;
        let token = Token::new(u128::from_be_bytes(*token));
        Some(LeafItem { token, sum: u64::from_be_bytes(sum.try_into().ok()?) })
    };
    Ok(items.iter().filter_map(item).collect())
}

pub(super) fn named(key: &ObjectKey, state: &EncodedState) -> NamedState {
    let (bucket, key) = from_object_key(key);
    NamedState { bucket, key, state: state.as_bytes().clone() }
}

pub(super) fn unnamed(named: NamedState) -> Result<(ObjectKey, EncodedState), WireError> {
    let key = object_key("exchange_answered.states", (named.bucket, named.key))?;
    Ok((key, EncodedState::from_bytes(named.state)))
}
