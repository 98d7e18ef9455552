//! Two of five nodes are killed under many writers, and come back.
//!
//! The paper, 1 and 6: always writable. No put may be refused but in the first second after the
//! deaths, and none that was acknowledged may be lost.

use std::time::{Duration, Instant};

use tokio::time::{sleep, sleep_until};

use crate::BoxError;
use crate::cluster::{AGREES_WITHIN, clients, survey, until_within};
use crate::filling::read_back;
use crate::harness::Cluster;
use crate::load::{Load, Mix, Work};
use crate::options::Options;
use crate::report::Report;
use crate::values::Values;
use crate::way::Way;

/// Who is killed.
const STRUCK: [usize; 2] = [1, 3];
/// How long hints may take to be delivered.
const HEALS_WITHIN: Duration = Duration::from_mins(5);

/// Kills at a quarter of the time, and brings back at seven twelfths.
pub(crate) async fn measure(
    cluster: &mut Cluster,
    options: &Options,
    report: &mut Report,
) -> Result<(), BoxError> {
    let (length, values) = (options.duration(60), Values::new(options.value_bytes(1024)));
    let way = Way::balanced(clients(cluster));
    let mix = Mix { work: Work::Puts, clients: options.clients.unwrap_or(64), objects: 0, values };
    let load = Load::new(mix, way.clone());
    report.progress(&format!("{} writers for {} s", mix.clients, length.as_secs()));
    let begun = tokio::time::Instant::now();
    load.phase("all_up");
    load.at_once();

    sleep_until(begun + length / 4).await;
    load.disruption("first_second");
    for node in STRUCK {
        cluster.nodes[node].kill();
    }
    report.progress("two of five are dead");
    sleep(Duration::from_secs(1)).await;
    load.phase("two_down");

    sleep_until(begun + length * 7 / 12).await;
    load.phase("all_up_again");
    let returned = Instant::now();
    for node in STRUCK {
        cluster.nodes[node].start(&[]);
    }
    report.progress("they are started again");
    let all = clients(cluster);
    until_within(HEALS_WITHIN, "no hint is held", async || {
        let said = survey(&all).await?;
        said.iter().all(|node| node.hints.is_empty() && !node.counting_hints).then_some(())
    })
    .await?;
    report.seconds("return_to_first_moment_without_hints", returned.elapsed());

    sleep_until(begun + length).await;
    let seen = load.stop(report).await?;
    let ended = Instant::now();
    cluster.converge(AGREES_WITHIN)?;
    report.seconds("end_of_writing_to_in_sync", ended.elapsed());
    seen.none_refused(Some("first_second"), report);
    read_back(&way, seen.stored.into_iter(), values, report).await
}
