//! Eight clients contend for a lock while nodes crash, lose their disks, join and leave. Fencing tokens guard
//! their writes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use stator_client::{RingClient, RingOptions, StrongBucket};
use tokio::runtime::Runtime;

use crate::harness::{
    Cluster, Node, StopGuard, assert_success, stdout, version_to_commit, wait_until,
};

const CLIENTS: usize = 8;
const WRITES_PER_PHASE: u64 = 8;
const TTL: Duration = Duration::from_secs(2);

/// The resource that the lock guards. It refuses tokens below the highest that it has seen.
#[derive(Default)]
struct FencedFile {
    highest_token: AtomicU64,
    writes: AtomicU64,
}

impl FencedFile {
    fn write(&self, token: u64) -> bool {
        self.writes.fetch_add(1, Ordering::SeqCst);
        self.highest_token.fetch_max(token, Ordering::SeqCst) <= token
    }
}

/// Repeatedly takes the lock, writes, and increments a counter. Returns the counter values that it observed.
async fn run_client(jobs: StrongBucket, file: &FencedFile, stop: &AtomicBool) -> Vec<i64> {
    let mut sums = Vec::new();
    while !stop.load(Ordering::SeqCst) {
        let previous_token = file.highest_token.load(Ordering::SeqCst);
        let Some(lock) = jobs.lock("file", TTL).await.expect("a majority answers in the end")
        else {
            tokio::time::sleep(Duration::from_millis(10)).await;
            continue;
        };
        assert!(
            lock.token() > previous_token,
            "{} was given out after {previous_token}",
            lock.token()
        );
        if file.write(lock.token()) {
            sums.push(jobs.add("writes", 1).await.expect("a majority answers in the end"));
        }
        // The lock may have expired and been taken by another client, so ignore whether it was still held.
        lock.release().await.expect("a majority answers in the end");
    }
    sums
}

#[test]
fn tokens_increase_and_counts_are_exact_under_churn() {
    let mut cluster = Cluster::three();
    cluster.add(1, &[]);
    let endpoint = |node: &Node| format!("http://{}", node.http).parse().expect("an endpoint");
    let options = RingOptions::new(endpoint(&cluster.nodes[0]));
    let options = cluster.nodes[1..]
        .iter()
        .fold(options, |options, node| options.and_endpoint(endpoint(node)));
    let (file, stop) = (FencedFile::default(), AtomicBool::new(false));
    let mut sums: Vec<i64> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|_| {
                let (options, file, stop) = (options.clone(), &file, &stop);
                scope.spawn(move || {
                    Runtime::new().expect("threads").block_on(async {
                        let jobs = RingClient::new(options).strong("strong.jobs");
                        run_client(jobs.with_timeout(Duration::from_mins(2)), file, stop).await
                    })
                })
            })
            .collect();
        let stop_guard = StopGuard(&stop);
        churn(&mut cluster, &file);
        drop(stop_guard);
        clients.into_iter().flat_map(|client| client.join().expect("it does not panic")).collect()
    });
    sums.sort_unstable();
    let expected: Vec<i64> = (1..).take(sums.len()).collect();
    assert_eq!(sums, expected, "each write counts once");
}

fn churn(cluster: &mut Cluster, file: &FencedFile) {
    let wait_for_writes = || {
        let target = file.writes.load(Ordering::SeqCst) + WRITES_PER_PHASE;
        wait_until("clients take the lock", || {
            (file.writes.load(Ordering::SeqCst) >= target).then_some(())
        });
    };
    for index in 0..3 {
        wait_for_writes();
        cluster.nodes[index].kill();
        wait_for_writes();
        if index == 2 {
            cluster.nodes[index].lose_store();
        }
        cluster.nodes[index].start(&[]);
    }
    let seed = cluster.nodes[0].peer.clone();
    cluster.join(3, &seed);
    let n1 = &cluster.nodes[0];
    assert_success(&n1.cli(&["cluster", "leave", "n2"]));
    let version =
        wait_until("it is staged", || version_to_commit(&stdout(&n1.cli(&["cluster", "plan"]))));
    assert_success(&n1.cli(&["cluster", "commit", "--version", &version]));
    wait_until("n2 has left", || {
        let document = Cluster::document(n1)?;
        let members = document["members"].as_array()?.len();
        (members == 3 && document["transition"].is_null()).then_some(())
    });
    wait_for_writes();
}
