use std::sync::Arc;

use stator_core::identity::ClusterId;
use stator_core::membership::facts::Addresses;
use stator_core::ring::{Change, Member, RegionId, Ring, RingVersion, StagedChange, Weight, plan};
use stator_core::token::PartitionCount;

use super::*;

fn member(number: u64) -> MemberStatus {
    MemberStatus {
        id: NodeId::new(number),
        name: format!("n{number}"),
        zone: "default".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses::default(),
        state: MemberState::Up,
        phi: 0.0,
        share: 0.0,
        ring: RingVersion(2),
        silent_for: None,
        region: "default".to_owned(),
    }
}

fn view(members: &[MemberStatus]) -> View {
    let MemberStatus { id, name, zone, weight, .. } = members[0].clone();
    let partitions = PartitionCount::new(8).expect("a power of two");
    let first = Ring::bootstrap(
        ClusterId::new(1),
        partitions,
        3,
        id,
        Member { name, zone, weight, region: RegionId::FIRST },
    );
    let join = |MemberStatus { id, name, zone, weight, .. }| Change {
        node: id,
        change: StagedChange::Join { name, zone, weight, region: None },
    };
    let joins: Vec<_> = members[1..].iter().cloned().map(join).collect();
    let ring = plan(&first, &joins).expect("the joins are valid").ring;
    View { ring: Some(Arc::new(Ring::clone(&ring))), ..View::alone(id) }
}

#[test]
fn requests_fail_if_they_fail_at_any_member() {
    let members = [1, 2, 3].map(member);
    let with_silent_peers_of_n2 = |peers: &[usize]| {
        let mut report = NodeReport::default();
        report.silent_peers = peers.iter().map(|&peer| members[peer].id.to_string()).collect();
        let reports = [(&members[0], None), (&members[1], Some(&report)), (&members[2], None)];
        let status = document(&view(&members), &reports).expect("there is a ring");
        let links =
            status.broken_links.iter().map(|link| format!("{} {:?}", link.node, link.peers));
        (status.unreadable, status.unwritable, links.collect::<String>())
    };
    assert_eq!(with_silent_peers_of_n2(&[]), (0, 0, String::new()));
    assert_eq!(with_silent_peers_of_n2(&[2]), (0, 0, r#"n2 ["n3"]"#.to_owned()));
    assert_eq!(with_silent_peers_of_n2(&[0, 2]), (8, 8, r#"n2 ["n1", "n3"]"#.to_owned()));
}
