use serde_json::{Value, json};
use stator_tool::verify::{Reason, wait_for_convergence};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

/// Serves one node's report and its view of the cluster.
async fn serve(listener: TcpListener, report: Value, cluster: Value) {
    while let Ok((socket, _)) = listener.accept().await {
        let mut lines = BufReader::new(socket).lines();
        let request = lines.next_line().await.expect("read").expect("a request");
        while lines.next_line().await.expect("read").is_some_and(|line| !line.is_empty()) {}
        let body = if request.contains("/v1/cluster") { &cluster } else { &report };
        let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
        lines.get_mut().write_all(response.as_bytes()).await.expect("written");
    }
}

#[tokio::test]
async fn verify_waits_until_every_node_knows_that_the_change_has_ended() {
    let mut listeners = Vec::new();
    let mut members = Vec::new();
    for name in ["n1", "n2"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let http = listener.local_addr().expect("bound").to_string();
        members.push(json!({ "name": name, "id": name, "state": "up", "http": http }));
        listeners.push((name, listener));
    }
    let seed = Client::new(members[0]["http"].as_str().expect("text").parse().expect("an address"));
    for (name, listener) in listeners {
        let partitions = json!([{ "partition": 0, "root": "a0", "counts": true }]);
        let report = json!({ "name": name, "id": name, "ring_version": 2, "ring_partitions": 1, "partitions": partitions });
        let transition = (name == "n2").then(|| json!({ "version": 2 }));
        let cluster = json!({ "ring_version": 2, "members": members, "transition": transition });
        tokio::spawn(serve(listener, report, cluster));
    }
    let verdict =
        wait_for_convergence(&remote(&seed), Duration::ZERO).await.expect("the seed responds");
    assert_eq!(verdict.reasons, [Reason::Moving { version: 2 }]);
}
