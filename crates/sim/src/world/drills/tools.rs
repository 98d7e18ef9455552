//! The operator's tools as they are shipped, in situations that take real processes minutes to reach.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use stator_client::{Detail, HealthState};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::StagedChange;
use stator_db::Expiry;
use stator_tool::backup::format::Backup;
use stator_tool::backup::{Archive, BackupJob, save};
use stator_tool::repairs;
use stator_tool::survey::query_reports;
use stator_tool::{failure::Failure, rescue};

use super::regions::{run_regions, two_regions};
use super::rescue::{with_one_replica, write_alone};
use super::{Drill, key, run_drill};
use crate::inspect::durable_object;
use crate::world::tools::desk::Silent;

pub(super) type Running<T> = Rc<RefCell<Option<T>>>;

pub(super) fn finish<T>(drill: &mut Drill, command: &Running<T>) -> T {
    drill.wait_until(|_| command.borrow().is_some());
    command.take().expect("it has ended")
}

pub(super) fn start_backup(
    drill: &mut Drill,
    archive: &Arc<dyn Archive>,
) -> Running<Result<Backup, Failure>> {
    let job =
        BackupJob::new(drill.world.remote(0), Arc::clone(archive), Duration::from_secs(90), |_| ());
    drill.world.start_command(async move { Ok(save(&job, |_, _| ()).await?.0) })
}

#[test]
fn backup_survives_loss_of_initial_node() {
    run_drill(3, 1, |drill| {
        drill.set(0, &key("default", "cart"), "milk", Expiry::Never);
        drill.wait(1);
        drill.kill(&[1, 2]);
        let archive = drill.world.empty_archive();
        let backup = start_backup(drill, &archive);
        drill.wait(30);
        assert!(backup.borrow().is_none(), "one copy is too few");
        drill.kill(&[0]);
        drill.start(&[1, 2]);
        let backup = finish(drill, &backup).expect("two copies are enough");
        assert_eq!(backup.contents().map(|contents| contents.objects()), Some(1));
    });
}

#[test]
fn export_waits_for_a_write_whose_second_hint_is_on_a_dead_node() {
    run_drill(5, 1, |drill| {
        let cart = key("default", "cart");
        let nodes = drill.nodes_for(&cart);
        drill.split(&nodes[3..], 40);
        drill.wait(30);
        drill.set(nodes[3], &cart, "milk", Expiry::Never);
        drill.kill(&nodes[4..]);
        drill.wait_until(|world| {
            nodes[..3].iter().any(|&node| durable_object(&world.nodes[node].disk, &cart).is_some())
        });
        assert_eq!(prepare_export(drill, nodes[0]), Ok(()));
        assert!(nodes[..3].iter().filter(|&&node| drill.stores(node, &cart)).count() >= 2);
    });
}

/// Returns why the export doesn't begin.
fn prepare_export(drill: &mut Drill, node: usize) -> Result<(), String> {
    let cluster = drill.world.remote(node);
    let command = drill.world.start_command(async move {
        repairs::wait_for_export(&cluster, false, &Silent)
            .await
            .map(drop)
            .map_err(|failure| failure.to_string())
    });
    while command.borrow().is_none() {
        drill.advance(Duration::from_millis(100));
    }
    finish(drill, &command)
}

#[test]
fn export_refuses_to_miss_writes_beyond_a_split() {
    run_regions(&[5, 3], |drill| {
        drill.wait(30);
        assert_eq!(prepare_export(drill, 0), Ok(()));
        drill.split(&[3, 4], 60);
        drill.wait(30);
        let refusal = prepare_export(drill, 0).expect_err("two members are cut off");
        assert!(refusal.contains("writes that only n4, n5 have"), "{refusal}");
        drill.wait(90);
        drill.kill(&[5, 6, 7]);
        let refusal = prepare_export(drill, 0).expect_err("a region is down");
        assert!(refusal.contains("recent writes of other regions"), "{refusal}");
    });
}

#[test]
fn export_waits_for_the_other_regions_writes_or_fails() {
    run_regions(&[3, 3], |drill| {
        let cart = key("default", "cart");
        drill.wait(30);
        drill.split(&[3, 4, 5], 160);
        drill.set(3, &cart, "milk", Expiry::Never);
        drill.wait(10);
        assert!(prepare_export(drill, 0).is_err());
        assert!(!drill.stores(0, &cart));
        assert_eq!(prepare_export(drill, 0), Ok(()));
        assert!(drill.stores(0, &cart));
    });
}

#[test]
fn export_does_not_blame_its_region_for_the_lag_of_a_dead_member() {
    run_regions(&[3, 3], |drill| {
        drill.kill(&[2]);
        drill.set(3, &key("default", "cart"), "milk", Expiry::Never);
        drill.wait(30);
        assert!(prepare_export(drill, 0).is_err_and(|refusal| refusal.contains("recent writes")));
    });
}

/// The two directories stand for two removed nodes, of which only one has received the last writes.
#[test]
fn rescued_rows_keep_their_order() {
    for (order, put_back) in [([0, 1], [2, 2]), ([1, 0], [2, 0])] {
        run_drill(4, 1, |drill| {
            let cart = key("default", "cart");
            let session = key("redis.0", "session");
            let nodes = drill.nodes_for(&cart);
            drill.split(&nodes[..1], 60);
            drill.wait(10);
            let expiries = [Expiry::At(drill.in_seconds(300)), Expiry::Never];
            let directories = [("old", expiries[0]), ("new", expiries[1])].map(|(text, expiry)| {
                write_alone(drill, nodes[0], &cart, text);
                let session = session.clone();
                let set = drill.call(nodes[0], async move |db| {
                    with_one_replica(db).set(session, "v".into(), expiry).await
                });
                set.expect("one replica is enough");
                drill.wait(1);
                drill.world.remains_of(nodes[0]).expect("it is a member")
            });
            drill.kill(&nodes[..1]);
            drill.wait(40);
            drill.commit(nodes[1], Some(nodes[0]), StagedChange::RemoveDead);
            drill.wait(40);
            let counts = order.map(|index| {
                let mut rows = directories[index].rows();
                let cluster = drill.world.remote(nodes[1]);
                let command = drill.world.start_command(async move {
                    rescue::run(&cluster, "lost", &mut rows, true, &|_| ()).await
                });
                finish(drill, &command)
                    .map(|rescued| rescued.totals.put_back)
                    .expect("the node was removed")
            });
            assert_eq!(counts, put_back);
            drill.wait(300);
            assert_eq!(drill.get(nodes[1], &cart).as_deref(), Ok("new"));
            assert_eq!(drill.get(nodes[1], &session).as_deref(), Ok("v"));
        });
    }
}

/// The state of the cluster, and the longest lag that is known.
pub(super) fn status(drill: &mut Drill) -> (HealthState, Option<Duration>) {
    let cluster = drill.world.remote(0);
    let command =
        drill.world.start_command(async move { query_reports(&cluster, Detail::Sums).await });
    let report = finish(drill, &command).expect("the node runs");
    let lag = report.regions.iter().filter_map(|region| report.lag_of(region)).max();
    (report.health(None, None).state, lag)
}

#[test]
fn region_that_lacks_a_confirmed_write_lags() {
    run_regions(&[3, 3, 3], |drill| {
        drill.wait(30);
        assert_eq!(status(drill), (HealthState::Healthy, Some(Duration::ZERO)));
        // Their connections stay open, so the put finds no fault.
        (6..9).for_each(|node| drill.world.pause_for(node, Duration::from_secs(15)));
        let put = drill.call(0, async |db| {
            db.with_quorum(two_regions())
                .set(key("default", "cart"), "milk".into(), Expiry::Never)
                .await
        });
        put.expect("two regions are connected");
        drill.wait(6);
        assert!(status(drill).1 >= Some(Duration::from_secs(6)));
        drill.wait(90);
        assert_eq!(status(drill), (HealthState::Healthy, Some(Duration::ZERO)));
    });
}

/// The lags that a node reports for its peers, in whole seconds.
fn peer_lags(drill: &mut Drill, node: usize) -> Vec<u64> {
    let cluster = drill.world.remote(node);
    let command = drill.world.start_command(async move { cluster.node_report(Detail::Sums).await });
    let report = finish(drill, &command).expect("the node runs");
    report.peer_lags_ms.values().map(|millis| millis / 1000).collect()
}

#[test]
fn owners_that_lack_a_single_copy_lag() {
    run_drill(3, 1, |drill| {
        drill.wait(30);
        (1..3).for_each(|node| drill.world.pause_for(node, Duration::from_secs(15)));
        let one = QuorumSettings { w: Some(Level::One), ..QuorumSettings::default() };
        let put = drill.call(0, async move |db| {
            db.with_quorum(one).set(key("default", "cart"), "milk".into(), Expiry::Never).await
        });
        put.expect("one copy is enough");
        drill.wait(6);
        assert_eq!(peer_lags(drill, 0), [6, 6]);
        drill.wait(60);
        assert!(peer_lags(drill, 0).is_empty());
    });
}

#[test]
fn owner_that_stops_answering_lags_before_it_is_suspected() {
    run_drill(3, 1, |drill| {
        drill.wait(30);
        drill.world.pause_for(2, Duration::from_secs(5));
        drill.set(0, &key("default", "cart"), "milk", Expiry::Never);
        drill.wait(1);
        assert_eq!(peer_lags(drill, 0), [1]);
    });
}

#[test]
fn owner_whose_write_is_in_a_hint_lags() {
    run_drill(4, 1, |drill| {
        let cart = key("default", "cart");
        let nodes = drill.nodes_for(&cart);
        drill.split(&nodes[..1], 40);
        drill.wait(30);
        drill.set(nodes[1], &cart, "milk", Expiry::Never);
        drill.wait(6);
        assert_eq!(peer_lags(drill, nodes[3]), [6]);
        drill.wait(60);
        assert!(peer_lags(drill, nodes[3]).is_empty());
    });
}

#[test]
fn lag_is_unknown_after_restarts_in_a_cut() {
    run_regions(&[3, 3], |drill| {
        drill.wait(30);
        drill.split(&[3, 4, 5], 100);
        drill.set(0, &key("default", "cart"), "milk", Expiry::Never);
        drill.wait(30);
        drill.kill(&[0, 1, 2]);
        drill.start(&[0, 1, 2]);
        drill.wait(30);
        drill.set(0, &key("default", "list"), "eggs", Expiry::Never);
        drill.wait(2);
        let lag = status(drill).1;
        assert!(
            lag.is_none_or(|lag| lag.is_zero()),
            "only the first region's lag is known: {lag:?}"
        );
    });
}

#[test]
fn region_that_lacks_a_strong_write_lags() {
    run_regions(&[3, 3, 3], |drill| {
        let lock = key("strong.locks", "lock");
        drill.set(0, &lock, "first", Expiry::Never);
        drill.wait(30);
        assert_eq!(status(drill), (HealthState::Healthy, Some(Duration::ZERO)));
        drill.split(&[6, 7, 8], 20);
        drill.set(0, &lock, "second", Expiry::Never);
        drill.wait(10);
        assert!(status(drill).1 >= Some(Duration::from_secs(10)));
        drill.wait(90);
        assert_eq!(status(drill), (HealthState::Healthy, Some(Duration::ZERO)));
    });
}
