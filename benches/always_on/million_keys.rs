//! Two replicas of very many keys that differ in a few are compared.
//!
//! The paper, 4.7: Merkle trees, so that what is sent grows with what differs and not with what is
//! stored.

use std::time::{Duration, Instant};

use stator_client::{Client, NewObject, NodeDocument, ObjectName, RequestOptions};
use stator_core::quorum::{Level, QuorumOptions};

use crate::BoxError;
use crate::cluster::{AGREES_WITHIN, bytes_sent, clients, survey, told, until_within};
use crate::filling::{BUCKET, fill};
use crate::harness::Cluster;
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;

/// Keys in which the two differ.
const DIFFERING: u64 = 10;
/// How long healing may take, trees built anew included, and how long a pass over all partitions.
const HEALS_WITHIN: Duration = Duration::from_mins(15);

pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let (objects, values) =
        (options.objects.unwrap_or(1_000_000), Values::new(options.value_bytes(32)));
    fill(cluster, objects, values, report).await?;
    let both = clients(cluster);
    nothing_differs(cluster, &both, report).await?;

    let away = &mut cluster.nodes[1];
    if options.kill {
        away.kill();
    } else {
        away.stop();
    }
    put_alone(&both[0], values).await?;
    let alone = survey(&both[..1]).await.ok_or("the node that is left does not say how it is")?;
    report.must(alone[0].hints.is_empty(), "nobody holds hints for the node that is away");

    let began = Instant::now();
    away.start(&[]);
    report.progress(&format!("{DIFFERING} keys differ; the other one is started again"));
    let healed = until_within(HEALS_WITHIN, "what differs is moved", async || {
        let said = survey(&both).await?;
        let repairs: u64 = said.iter().map(|node| node.since_start.read_repairs).sum();
        (moved(&said) + repairs >= DIFFERING).then_some(said)
    })
    .await?;
    report.seconds("start_to_last_key_healed", began.elapsed());
    report.count("bytes_sent_until_healed", bytes_sent(&healed) - bytes_sent(&alone));
    cluster.converge(AGREES_WITHIN)?;
    report.seconds("start_to_in_sync", began.elapsed());
    let after = told(cluster).await?;
    let other =
        |node: &NodeDocument| node.since_start.hints_delivered + node.since_start.read_repairs;
    report.must(after.iter().all(|node| other(node) == 0), "nothing came by hints or read repair");
    report.must(moved(&after) == DIFFERING, "exactly what differed was moved");
    Ok(())
}

/// What a pass over all partitions costs while both are alike.
async fn nothing_differs(
    cluster: &Cluster,
    both: &[Client],
    report: &mut Report,
) -> Result<(), BoxError> {
    let before = told(cluster).await?;
    let partitions = before[0].ring_partitions;
    report.progress("nothing differs: waiting for as many comparisons as there are partitions");
    let compared =
        |said: &[NodeDocument]| -> u64 { said.iter().map(|node| node.since_start.exchanges).sum() };
    let after = until_within(HEALS_WITHIN, "as many comparisons as partitions", async || {
        let said = survey(both).await?;
        (compared(&said) >= compared(&before) + partitions).then_some(said)
    })
    .await?;
    report.must(moved(&after) == moved(&before), "nothing is moved while nothing differs");
    let sent = (bytes_sent(&after) - bytes_sent(&before)) as f64;
    let pass = sent * partitions as f64 / (compared(&after) - compared(&before)) as f64;
    report.say("bytes_of_a_pass", pass.round(), format!("{pass:.0} for {partitions} partitions"));
    Ok(())
}

/// Writes some keys through the one node that is left.
async fn put_alone(client: &Client, values: Values) -> Result<(), BoxError> {
    let quorum = QuorumOptions { w: Some(Level::Count(1)), ..QuorumOptions::default() };
    let options = RequestOptions { quorum, timeout: None };
    for number in 0..DIFFERING {
        let key = format!("missed/{number}");
        let name = ObjectName { bucket: BUCKET, key: key.as_bytes() };
        let object = NewObject { value: values.of(number), ..NewObject::default() };
        client.put(name, object, None, &options).await?;
    }
    Ok(())
}

/// Objects that comparisons have moved.
fn moved(said: &[NodeDocument]) -> u64 {
    said.iter().map(|node| node.since_start.exchanged_objects).sum()
}
