//! Bytes of stored values are changed on disk under a node that is stopped.
//!
//! Rule 19 (lost data); the trap "bit rot": what is damaged is never served, and is brought back from
//! the other owners.

mod flip;

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use stator_client::{Client, Detail, Fetched, ObjectName, RequestOptions};
use stator_core::quorum::{Level, QuorumOptions};
use tokio::time::sleep;

use crate::BoxError;
use crate::cluster::{AGREES_WITHIN, clients};
use crate::filling::{BUCKET, fill, filled, key, read_back};
use crate::harness::{Cluster, Node};
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;

/// Whose files are damaged.
const STRUCK: usize = 0;
/// How long it may take until all is whole again.
const HEALS_WITHIN: Duration = Duration::from_mins(5);
/// How long after a node said that nothing is set aside it must still say so.
const SETTLED: Duration = Duration::from_secs(3);
/// Gets under way at a time.
const AT_ONCE: usize = 16;

pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let (objects, values) =
        (options.objects.unwrap_or(60_000), Values::new(options.value_bytes(1024)));
    let way = fill(cluster, objects, values, report).await?;

    let struck = &mut cluster.nodes[STRUCK];
    struck.stop();
    let damaged = flip::flip(&struck.data.join("store"), values, options.flips)?;
    report.must(damaged == options.flips, "as many objects as asked are damaged");
    let began = Instant::now();
    let scrubbing = ["--scrub-interval", &options.scrub_interval.to_string()];
    struck.start(&scrubbing);
    report.progress("bytes of them are changed; the node is started again, and all is read");
    cluster.wait_up();
    let reading = tokio::spawn(read_all(clients(cluster), objects, values));
    let restarts = whole_again(&mut cluster.nodes[STRUCK], damaged as u64, &scrubbing).await?;
    report.seconds("start_to_all_healed", began.elapsed().saturating_sub(SETTLED));
    report.count("stops_by_itself_and_restarts", restarts);
    cluster.converge(AGREES_WITHIN)?;
    report.seconds("start_to_in_sync", began.elapsed());
    let read = reading.await?;
    report.count("reads_meanwhile", read.all);
    report.count("reads_meanwhile_without_an_answer", read.unanswered);
    report.must(read.wrong == 0, "no damaged value is ever served");
    report.must(read.absent == 0, "no object is absent");
    read_back(&way, filled(objects), values, report).await
}

/// What reading came to.
#[derive(Default)]
struct Read {
    all: u64,
    unanswered: u64,
    /// Values of which a byte is other than it was written.
    wrong: u64,
    /// Objects that were said not to exist.
    absent: u64,
}

/// Reads everything once through each node, with one answer and with two.
async fn read_all(clients: Vec<Client>, objects: u64, values: Values) -> Read {
    let levels = [1, 2];
    let ways = clients.len() * levels.len();
    let get = |place: u64| {
        let (number, way) = (place % objects, (place / objects) as usize);
        let (client, r) = (clients[way / levels.len()].clone(), levels[way % levels.len()]);
        async move {
            let key = key(number);
            let name = ObjectName { bucket: BUCKET, key: key.as_bytes() };
            let quorum = QuorumOptions { r: Some(Level::Count(r)), ..QuorumOptions::default() };
            (number, client.get(name, &RequestOptions { quorum, timeout: None }).await)
        }
    };
    let mut answers = stream::iter(0..objects * ways as u64).map(get).buffer_unordered(AT_ONCE);
    let mut read = Read::default();
    while let Some((number, answer)) = answers.next().await {
        let is_right = |value: &[u8]| values.number(value) == Some(number);
        read.all += 1;
        match answer {
            Ok(Fetched::Object(object)) => read.wrong += u64::from(!is_right(&object.value)),
            Ok(Fetched::Siblings(all)) => {
                let all_right = all.siblings.iter().all(|sibling| is_right(&sibling.value));
                read.wrong += u64::from(!all_right);
            }
            Ok(Fetched::NotFound { .. }) => read.absent += 1,
            Err(_) => read.unanswered += 1,
        }
    }
    read
}

/// Waits until as many objects as were damaged are found and healed, or what the node could not read
/// is refilled. A node that stops by itself is started again with these flags, as by a supervisor; how
/// often it was.
async fn whole_again(node: &mut Node, objects: u64, flags: &[&str]) -> Result<u64, BoxError> {
    let (client, deadline) = (node.api(), Instant::now() + HEALS_WITHIN);
    let (mut whole_since, mut restarts) = (None, 0);
    while Instant::now() < deadline {
        if node.exit_status().is_some() {
            restarts += 1;
            whole_since = None;
            node.start(flags);
        }
        sleep(Duration::from_millis(50)).await;
        let Ok(said) = client.node(Detail::Sums).await else { continue };
        let (damaged, healed) = (said.since_start.damaged, said.since_start.healed);
        // A node that stopped by itself counts anew, and has left out what it could not read.
        let all_found = damaged >= objects || restarts > 0;
        let open = said.set_aside + said.not_counting + said.trees_building + said.silent_shards;
        if !all_found || healed < damaged || open > 0 || said.replicas == 0 {
            whole_since = None;
            continue;
        }
        // More may be found a moment later.
        if whole_since.get_or_insert_with(Instant::now).elapsed() >= SETTLED {
            return Ok(restarts);
        }
    }
    Err(format!("not all is found and healed within {} s", HEALS_WITHIN.as_secs()).into())
}
