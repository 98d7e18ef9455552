//! The client keeps working while nodes pause, die and restart, and reports indeterminate outcomes.

use futures_util::future::join_all;
use stator_client::{Fetched, Outcome, RingClient, RingOptions};

use super::ring::spawn_http_only_proxy;
use super::{client, key, long_timeout, name, runtime, value};
use crate::harness::Cluster;

/// A paused node keeps its connections open but never responds, so only a hedged read can meet the deadline. The
/// bursts exceed the budgets for hedges and retries.
#[test]
fn reads_from_paused_replica_are_hedged() {
    let cluster = Cluster::three();
    let client = client(&cluster.nodes);
    let options = long_timeout();
    runtime().block_on(async {
        for number in 0..60 {
            let key = number.to_string();
            client.put(name(&key), value(&key), None, &options).await.expect("all are up");
            client.get(name(&key), &options).await.expect("all are up");
        }
        // Pause each node in turn, since the client may try any of them first.
        for node in &cluster.nodes {
            node.freeze();
            let results = join_all((0..900).map(|_| client.get(name("7"), &options))).await;
            node.resume();
            for result in results {
                let Ok(Fetched::Object(object)) = result else {
                    panic!("{}: {result:?}", node.name)
                };
                assert_eq!(object.value, "7");
            }
        }
    });
}

#[test]
fn client_survives_rolling_restart() {
    let mut cluster = Cluster::three();
    let client = client(&cluster.nodes);
    let (runtime, options) = (runtime(), long_timeout());
    let write = |key: &str| {
        runtime.block_on(async {
            let mut retries = 0;
            loop {
                match client.put(name(key), value(key), None, &options).await {
                    Ok(response) => break response,
                    // The put was in flight when a node died. Any other error is a bug.
                    Err(error) if error.outcome() == Outcome::Indeterminate && retries < 3 => {
                        retries += 1;
                    }
                    Err(error) => panic!("{key}: {error}"),
                }
            }
        })
    };
    let keys: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    for key in &keys {
        write(key);
    }
    for index in 0..3 {
        cluster.nodes[index].kill();
        for key in &keys {
            write(key);
        }
        for key in &keys {
            let result = runtime.block_on(client.get(name(key), &options));
            assert!(!matches!(result, Ok(Fetched::NotFound { .. }) | Err(_)), "{key}: {result:?}");
        }
        cluster.nodes[index].start(&[]);
        cluster.wait_ready();
    }
}

/// Only HTTP is reachable, as behind a firewall or with an old cluster.
#[test]
fn falls_back_to_http_without_native_ports() {
    let cluster = Cluster::shared();
    let native = client(&cluster.nodes);
    runtime().block_on(async {
        let options = long_timeout();
        native.put(name("k"), value("v"), None, &options).await.expect("all are up");
        // Reach the same cluster through a proxy that advertises closed native ports.
        let proxy = spawn_http_only_proxy(&cluster.nodes[0].http).await;
        let proxy = RingOptions::new(proxy.parse().expect("an endpoint"));
        let client = RingClient::new(proxy.with_key(Some(key())));
        let Ok(Fetched::Object(object)) = client.get(name("k"), &options).await else {
            panic!("it is read over HTTP")
        };
        assert_eq!(object.value, "v");
        client.put(name("k2"), value("w"), None, &options).await.expect("and written");
    });
}
