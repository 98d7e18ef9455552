//! The responding side of an exchange. It keeps no state between requests, so either side may crash at any
//! point, and it does a bounded amount of work per request.

use super::{MAX_ITEMS, MAX_STATES_BYTES};
use crate::merkle::{LeafIndex, Tree, TreeSum};
use crate::protocol::message::{
    Completeness, ExchangeRequest, ExchangeResponse, MAX_LEAVES_PER_REQUEST,
    MAX_RANGES_PER_REQUEST, MAX_STATES_PER_REQUEST,
};
use crate::protocol::store::{ReadPriority, ReadStore, Warmup};
use crate::replica::{Replica, Rows, warm_tokens};
use crate::ring::Ring;
use crate::token::{Partition, PartitionCount, Token};

/// The maximum size of a page, regardless of the requested size.
const MAX_PAGE_BYTES: u64 = 1 << 20;

/// Responds to one exchange request. This node must own the partition in its own ring. Returns `NotReady` if
/// the request can't be served or is too large. The returned states are limited to roughly `budget_bytes`.
pub fn respond(
    ring: &Ring,
    partition: Partition,
    request: &ExchangeRequest,
    budget_bytes: u64,
    replica: &Replica,
    store: &dyn ReadStore,
) -> ExchangeResponse {
    let Some(tree) = replica.trees.merkle(partition) else { return ExchangeResponse::NotReady };
    match request {
        ExchangeRequest::Root(theirs) => compare_roots(tree, *theirs),
        ExchangeRequest::Leaves(branches) => {
            let sums = branches.iter().flat_map(|branch| tree.leaves_of(branch));
            ExchangeResponse::Leaves(sums.collect())
        }
        ExchangeRequest::Items(leaves) => {
            items(ring.partitions, partition, leaves, &replica.rows(store))
                .unwrap_or(ExchangeResponse::NotReady)
        }
        ExchangeRequest::States(tokens) => {
            let max_bytes =
                usize::try_from(budget_bytes).unwrap_or(usize::MAX).min(MAX_STATES_BYTES);
            states(ring, partition, tokens, max_bytes, replica, store)
        }
        ExchangeRequest::Ranges { ranges, page_bytes } => {
            let bounds = || ranges.iter().flat_map(|&(first, last)| [first, last]);
            let is_valid = ranges.len() <= MAX_RANGES_PER_REQUEST
                && bounds().is_sorted()
                && bounds().all(|token| ring.partition_of(token) == partition);
            let max_bytes = budget_bytes.min(u64::from(*page_bytes)).min(MAX_PAGE_BYTES) as usize;
            let page = is_valid.then(|| replica.rows(store).stream(ranges, max_bytes).ok());
            page.flatten().unwrap_or(ExchangeResponse::NotReady)
        }
    }
}

/// The reads of [`respond`], if it makes any.
pub fn warm_response(
    partitions: PartitionCount,
    partition: Partition,
    request: &ExchangeRequest,
) -> Option<Warmup> {
    let priority = ReadPriority::Repair;
    match request.clone() {
        ExchangeRequest::Items(leaves) => {
            Some(Rows::warmup(priority, move |rows| items(partitions, partition, &leaves, rows)))
        }
        ExchangeRequest::States(tokens) if tokens.len() <= MAX_STATES_PER_REQUEST => {
            Some(warm_tokens(priority, tokens, MAX_STATES_BYTES))
        }
        ExchangeRequest::Ranges { ranges, page_bytes }
            if ranges.len() <= MAX_RANGES_PER_REQUEST =>
        {
            let max_bytes = u64::from(page_bytes).min(MAX_PAGE_BYTES) as usize;
            Some(Rows::warmup(priority, move |rows| rows.stream(&ranges, max_bytes)))
        }
        _ => None,
    }
}

/// Whether the response omits quarantined objects. The peer must not treat such a response as complete.
pub fn completeness(
    replica: &Replica,
    partition: Partition,
    request: &ExchangeRequest,
) -> Completeness {
    let has_quarantined = match request {
        ExchangeRequest::States(tokens) => {
            tokens.iter().any(|&token| replica.quarantine.contains_token(token))
        }
        ExchangeRequest::Root(_)
        | ExchangeRequest::Leaves(_)
        | ExchangeRequest::Items(_)
        | ExchangeRequest::Ranges { .. } => replica.quarantine.count(partition) > 0,
    };
    if has_quarantined { Completeness::Damaged } else { Completeness::Complete }
}

fn compare_roots(tree: &Tree, theirs: TreeSum) -> ExchangeResponse {
    if tree.root() == theirs {
        return ExchangeResponse::Same;
    }
    ExchangeResponse::Branches(tree.branches().to_vec())
}

fn items(
    partitions: PartitionCount,
    partition: Partition,
    leaves: &[LeafIndex],
    rows: &Rows<'_>,
) -> Option<ExchangeResponse> {
    if leaves.len() > MAX_LEAVES_PER_REQUEST {
        return None;
    }
    let mut items = Vec::new();
    for &leaf in leaves {
        // A single leaf always fits. A peer that gets `NotReady` for several leaves retries with fewer.
        if items.len() > MAX_ITEMS {
            return None;
        }
        items.extend(rows.leaf_items(partitions, partition, leaf).ok()?);
    }
    Some(ExchangeResponse::Items(items))
}

fn states(
    ring: &Ring,
    partition: Partition,
    tokens: &[Token],
    max_bytes: usize,
    replica: &Replica,
    store: &dyn ReadStore,
) -> ExchangeResponse {
    if tokens.len() > MAX_STATES_PER_REQUEST
        || tokens.iter().any(|&token| ring.partition_of(token) != partition)
    {
        return ExchangeResponse::NotReady;
    }
    let (mut token_count, mut bytes, mut states) = (0, 0, Vec::new());
    for &token in tokens {
        if token_count > 0 && bytes >= max_bytes {
            break;
        }
        let Ok(token_states) = replica.rows(store).states_at(token) else {
            return ExchangeResponse::NotReady;
        };
        let size: usize = token_states.iter().map(|(_, state)| state.as_bytes().len()).sum();
        // Always include the first token, regardless of its size, so that the exchange makes progress.
        if token_count > 0 && bytes + size > max_bytes {
            break;
        }
        bytes += size;
        token_count += 1;
        states.extend(token_states);
    }
    ExchangeResponse::States { token_count, states }
}
