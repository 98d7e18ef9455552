//! Measures the members of an object that don't fit into one page of a listing.

use stator_core::object::ObjectKey;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{
    ListPosition, ListRequest, MemberListing, Operation, Response,
};
use stator_core::protocol::stored::StorageUsage;
use stator_core::quorum::QuorumOptions;
use tokio::time::Instant;

use crate::http::front::Front;

const PAGE: u32 = 1000;

pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) is_exact: bool,
}

/// Reads members until the time is up or a page fails, and estimates the rest. They come in the order of their hashes.
pub(super) async fn measure(
    front: &Front,
    key: &ObjectKey,
    quorum: QuorumOptions,
    until: Instant,
) -> Size {
    let Some(ring) = front.backend.view().ring.clone() else {
        return Size { bytes: 0, is_exact: false };
    };
    let mut request = ListRequest {
        bucket: key.bucket().clone(),
        partition: ring.partition_of(key.token()),
        after: None,
        limit: PAGE,
        quorum,
        members: Some(MemberListing {
            key: key.key().clone(),
            round: CollectRound::default(),
            query: None,
        }),
    };
    let (mut bytes, timeout) = (0, front.config.request_timeout);
    // A client that may list the key learns its size, even without the right to read the members.
    while let Ok(Response::List(page)) =
        front.unguarded.request(Operation::List(Box::new(request.clone())), timeout).await
    {
        bytes += page.entries.iter().map(|row| row.key.counted_bytes() + row.bytes).sum::<u64>();
        request.after = page.next;
        if request.after.is_none() {
            return Size { bytes, is_exact: true };
        }
        if Instant::now() >= until {
            break;
        }
    }
    let (first, _) = key.token().member_range();
    let reached = request.after.as_ref().and_then(ListPosition::token).unwrap_or(first);
    let read = u64::try_from(reached.get().saturating_sub(first.get())).unwrap_or(u64::MAX);
    let bytes = StorageUsage { bytes, ..StorageUsage::default() }.scaled(read, u64::MAX).bytes;
    Size { bytes, is_exact: false }
}
