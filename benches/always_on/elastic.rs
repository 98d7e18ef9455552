//! Three nodes become six, and then four, under a load that does not change; one of the joining ones
//! is killed while data moves to it, and comes back.
//!
//! The paper, 2.1 (incremental scalability), 4.9 and 6.2; rule 17: reads and writes go on while stored
//! data moves, and nothing that was acknowledged is lost.

use std::time::Duration;

use stator_client::{Detail, ObjectName, RequestOptions, StageRequest};
use tokio::time::sleep;

use crate::BoxError;
use crate::change::{Change, plan};
use crate::cluster::{AGREES_WITHIN, add, bytes_sent, clients, disk_bytes, told, until};
use crate::filling::{BUCKET, fill, filled, key, read_back};
use crate::harness::Cluster;
use crate::load::{Load, Mix, Work, own_keys};
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;
use crate::way::Way;
use crate::weighing::{by_partition, mebibytes, sum};

const FOUNDERS: usize = 3;
const JOINING: usize = 3;
/// Who is killed while it joins.
const STRUCK: usize = 4;
/// How long it stays dead.
const DEAD_FOR: Duration = Duration::from_secs(5);
/// Who leaves: one of the first, and one that has joined.
const LEAVING: [usize; 2] = [1, 5];
/// Gets that each of them is asked when it has left.
const ASKED: u64 = 10;

pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let values = Values::new(options.value_bytes(1024));
    let (objects, length) = (options.objects.unwrap_or(20_000), options.duration(30));
    let mix = Mix { work: Work::Updates, clients: options.clients.unwrap_or(32), objects, values };
    fill(cluster, objects, values, report).await?;
    let partitions = told(cluster).await?[0].ring_partitions;
    let keys = (0..objects).map(key).chain(own_keys(mix.clients));
    let weights = by_partition(partitions, keys, values)?;

    let seed = cluster.nodes[0].peer.clone();
    add(cluster, JOINING, &[]);
    let way = Way::balanced(clients(cluster));
    let load = Load::new(mix, way.clone());
    load.steadily(options, "three", report).await;
    report.progress("the load goes on; three nodes");
    sleep(length).await;

    cluster.start_joining(FOUNDERS, &seed);
    let growing = plan(cluster, &[], JOINING).await?;
    let (struck, name) = (cluster.nodes[STRUCK].api(), &cluster.nodes[STRUCK].name);
    let gets = growing.moves.iter().filter(|moved| moved.to == *name);
    let due = sum(&weights, gets.map(|moved| moved.partition)).bytes;
    load.phase("growing");
    let change = Change::commit(("growing", growing), &weights, cluster, report).await?;
    let said = until("half of it is pulled", async || {
        let said = struck.node(Detail::Sums).await.ok()?;
        (said.since_start.exchanged_bytes * 2 >= due).then_some(said)
    })
    .await?;
    let seen = cluster.nodes[0].api().cluster().await?;
    report.must(seen.transition.is_some(), "the change is under way when the node is killed");
    load.disruption("growing_one_dead");
    cluster.nodes[STRUCK].kill();
    report.progress("one of them is killed");
    sleep(DEAD_FOR).await;
    cluster.nodes[STRUCK].start(&[]);
    until("the killed node serves", async || struck.ready().await.ok()).await?;
    load.phase("growing_on");
    change.settled(bytes_sent(&[said]), cluster, report).await?;
    load.phase("six");
    report.progress("six nodes");
    sleep(length / 3).await;

    let leave = LEAVING.map(|node| StageRequest::Leave { node: cluster.nodes[node].name.clone() });
    let shrinking = plan(cluster, &leave, LEAVING.len()).await?;
    load.phase("shrinking");
    let change = Change::commit(("shrinking", shrinking), &weights, cluster, report).await?;
    change.settled(0, cluster, report).await?;
    load.phase("four");
    report.progress("four nodes");
    sleep(length / 3).await;
    for node in LEAVING {
        let left = &cluster.nodes[node];
        let disk = disk_bytes(left);
        report.say(&format!("disk_bytes_of_{}_that_has_left", left.name), disk, mebibytes(disk));
    }
    through_who_left(report, cluster, objects).await;

    let seen = load.stop(report).await?;
    seen.none_refused(None, report);
    seen.none_in_doubt(report);
    cluster.converge(AGREES_WITHIN)?;
    read_back(&way, filled(objects).chain(seen.stored), values, report).await
}

/// Whether nodes that have left go on answering for the others, as they must until they are stopped.
async fn through_who_left(report: &mut Report, cluster: &Cluster, objects: u64) {
    let mut answered = 0;
    for node in LEAVING {
        let client = cluster.nodes[node].api();
        for number in 0..ASKED {
            let key = key(number % objects);
            let name = ObjectName { bucket: BUCKET, key: key.as_bytes() };
            answered += u64::from(client.get(name, &RequestOptions::default()).await.is_ok());
        }
    }
    let all = ASKED * LEAVING.len() as u64;
    report.must(answered == all, "nodes that have left go on answering until they are stopped");
}
