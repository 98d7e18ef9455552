//! Adds up what all nodes have counted ([`stator_core::protocol::stored`]).
//!
//! Each partition is counted by the first of its primaries that answers. If one doesn't, because it is down or of a
//! release that doesn't count, the nodes are asked once more, and others that have the same objects count them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use stator_client::{BucketPartDocument, StoredPartReport};
use stator_core::identity::NodeId;
use stator_core::membership::admin::{MemberState, MemberStatus};
use stator_core::protocol::query::Query;
use stator_core::protocol::stored::{BucketPart, PartialUsage, StorageUsage};
use tokio::time::Instant;

use crate::access::Shown;
use crate::http::counted::Counted;
use crate::http::front::Front;
use crate::http::path;
use crate::http::peer::{self, AT_ONCE};
use crate::http::problem::Problem;

/// How long an answer is used, so that many readers cause no more requests than one.
const GOOD_FOR: Duration = Duration::from_secs(2);

/// Asks all nodes, unless that has just been done.
pub(in crate::http) async fn all(front: &Front) -> Result<Arc<Counted>, Problem> {
    let mut last = front.stored.lock().await;
    if let Some(last) = last.as_ref().filter(|counted| counted.at.elapsed() < GOOD_FOR) {
        return Ok(Arc::clone(last));
    }
    let members = peer::cluster(front).await?.members;
    let away = members.iter().filter(|member| peer::is_away(member));
    let mut without: BTreeSet<NodeId> = away.map(|member| member.id).collect();
    let mut sum = ask(front, &members, &without).await;
    if !sum.silent.is_empty() {
        without.extend(sum.silent);
        sum = ask(front, &members, &without).await;
    }
    let Sum { part, lacks_names, silent } = sum;
    without.extend(silent);
    // A node that was removed has no objects any more.
    let is_missed =
        |it: &&MemberStatus| without.contains(&it.id) && it.state != MemberState::Removed;
    let not_asked = members.iter().filter(is_missed).map(|member| member.name.clone()).collect();
    let view = front.backend.view();
    let partitions = view.ring.as_ref().map_or(0, |ring| ring.partitions.get().into());
    let at = Instant::now();
    let counted = Arc::new(Counted { at, part, partitions, lacks_names, not_asked });
    *last = Some(Arc::clone(&counted));
    Ok(counted)
}

/// The answers of several nodes.
#[derive(Default)]
struct Sum {
    part: PartialUsage,
    lacks_names: bool,
    /// The nodes that did not answer.
    silent: BTreeSet<NodeId>,
}

/// Asks all members but those `without`.
async fn ask(front: &Front, members: &[MemberStatus], without: &BTreeSet<NodeId>) -> Sum {
    let ids: Vec<String> = without.iter().map(NodeId::to_string).collect();
    let asked = members.iter().filter(|member| !without.contains(&member.id)).cloned();
    let asked: Vec<MemberStatus> = asked.collect();
    let answers = stream::iter(asked).map(async |member: MemberStatus| {
        if member.id == front.backend.me() {
            let query = Query::Stored { excluded: without.clone() };
            let part = front.unguarded.query(query).await.into_stored();
            return Sum { part, ..Sum::default() };
        }
        let said = peer::ask(front, &member, Shown::Stored, async |client| {
            let said = client.stored_part_report(&ids).await?;
            Ok((said.part.id.clone(), said))
        });
        let silent = || Sum { silent: [member.id].into(), ..Sum::default() };
        said.await.ok().and_then(read).unwrap_or_else(silent)
    });
    let answers: Vec<Sum> = answers.buffered(AT_ONCE).collect().await;
    let mut sum = Sum::default();
    for answer in answers {
        sum.part.merge(&answer.part);
        sum.lacks_names |= answer.lacks_names;
        sum.silent.extend(answer.silent);
    }
    sum
}

/// What another node has counted; none if its answer has no sense.
fn read(said: StoredPartReport) -> Option<Sum> {
    let bucket = |part: BucketPartDocument| {
        let stored = StorageUsage {
            objects: part.stored.objects,
            conflicts: part.stored.conflicts,
            deletions: part.stored.deletions,
            bytes: part.stored.bytes,
        };
        let name = path::bucket(part.bucket.as_bytes()).ok()?;
        Some((name, BucketPart { usage: stored, partitions: part.partitions }))
    };
    let buckets = said.part.buckets.into_iter().map(bucket).collect::<Option<_>>()?;
    let part = PartialUsage { buckets, complete_partitions: said.part.others_empty };
    Some(Sum { part, lacks_names: !said.counts_names, silent: BTreeSet::new() })
}
