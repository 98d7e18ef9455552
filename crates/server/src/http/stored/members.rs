//! Measures the size of a collection whose members span multiple listing pages.

use stator_core::object::ObjectKey;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::request::{
    ListPosition, ListRequest, MemberListing, Operation, Response,
};
use stator_core::protocol::stored::StorageUsage;
use stator_core::quorum::QuorumSettings;
use tokio::time::Instant;

use crate::backend::BACKGROUND;
use crate::http::api_state::ApiState;

const PAGE_SIZE: u32 = 1000;

pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) is_exact: bool,
}

/// Sums member sizes until the deadline or an error, then extrapolates. Members arrive in hash order, so a
/// partial scan is an unbiased sample.
pub(super) async fn measure(
    api: &ApiState,
    key: &ObjectKey,
    quorum: QuorumSettings,
    deadline: Instant,
) -> Size {
    let Some(ring) = api.backend.view().ring.clone() else {
        return Size { bytes: 0, is_exact: false };
    };
    let mut request = ListRequest {
        bucket: key.bucket().clone(),
        partition: ring.partition_of(key.token()),
        after: None,
        limit: PAGE_SIZE,
        quorum,
        members: Some(MemberListing {
            key: key.key().clone(),
            round: CollectRound::default(),
            query: None,
            region: None,
        }),
    };
    let (mut bytes, timeout) = (0, api.config.request_timeout);
    // Bypass access control: permission to list a key is enough to see its size, even without read
    // permission.
    while let Ok(Response::List(page)) =
        api.unguarded.request(BACKGROUND, Operation::List(Box::new(request.clone())), timeout).await
    {
        bytes += page.entries.iter().map(|row| row.key.counted_bytes() + row.bytes).sum::<u64>();
        request.after = page.next;
        if request.after.is_none() {
            return Size { bytes, is_exact: true };
        }
        if Instant::now() >= deadline {
            break;
        }
    }
    let (first, _) = key.token().member_range();
    let last = request.after.as_ref().and_then(ListPosition::token).unwrap_or(first);
    let scanned = u64::try_from(last.get().saturating_sub(first.get())).unwrap_or(u64::MAX);
    let bytes = StorageUsage { bytes, ..StorageUsage::default() }.scaled(scanned, u64::MAX).bytes;
    Size { bytes, is_exact: false }
}
