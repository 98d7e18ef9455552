//! Round-trips the fields for regions. The other generators leave them out, so that the golden file shows that a
//! cluster with one region sends the bytes that released nodes do.

use stator_core::membership::facts::{Facts, NodeFact, StagedFact};
use stator_core::quorum::Level;
use stator_core::ring::{Region, RegionId, StagedChange, WHOLE_RING, Weight};
use stator_core::time::Stamp;

use super::*;

/// Deals the members out to `count` regions, or fewer if there are too few members.
fn split(mut ring: Ring, count: usize) -> Ring {
    let region = |index: usize| Region {
        id: RegionId(2 * index as u32),
        name: format!("r{index}"),
        removals: Some(index as u64),
    };
    ring.regions = (0..count.min(ring.members.len())).map(region).collect();
    for (member, region) in ring.members.values_mut().zip(ring.regions.iter().cycle()) {
        member.region = region.id;
    }
    ring.table.iter_mut().for_each(|owners| owners.sort_by_key(|owner| ring.members[owner].region));
    ring
}

proptest! {
    #[test]
    fn rings_round_trip(ring in clusters::ring(), count in 1..4_usize) {
        let ring = split(ring, count);
        prop_assert_eq!(decode_ring(to_bytes(&ring, encode_ring)), Ok(ring));
    }

    #[test]
    fn facts_round_trip(node in values::node(), fact in clusters::node_fact()) {
        let region = Some("eu".to_owned());
        let join = StagedChange::Join { name: "n1".to_owned(), zone: "a".to_owned(), region: region.clone(), weight: Weight::DEFAULT };
        let rename = StagedChange::RenameRegion("us".to_owned(), RingVersion(7));
        let staged = [(node, join), (WHOLE_RING, rename)].map(|(target, change)| {
            ((target, change.slot()), StagedFact { at: (Stamp::default(), node), change: Some(change) })
        });
        let facts = Facts { nodes: [(node, NodeFact { region, ..fact })].into(), staged: staged.into(), ..Facts::default() };
        prop_assert_eq!(decode_facts(to_bytes(&facts, encode_facts)), Ok(facts));
    }

    #[test]
    fn forwarded_puts_round_trip(mut message in values::shard_message(), regions in 1..5_u8) {
        match &mut message {
            ShardMessage::ForwardPut { body, .. } => body.quorum.region_confirms = Some(Level::Count(regions)),
            ShardMessage::PutResponse { result: Ok(response), .. } => response.replicas.regions = regions,
            _ => {}
        }
        if let ShardMessage::ForwardPut { clock, .. } = &mut message {
            *clock = Stamp::from_bits(regions.into());
        }
        let compact = to_bytes(&message, encode_shard_compact);
        prop_assert_eq!(decode_last(compact), Ok(message.clone()));
        prop_assert_eq!(decode_shard(to_bytes(&message, encode_shard)), Ok(message));
    }
}
