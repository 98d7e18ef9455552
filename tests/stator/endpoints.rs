//! Commands with several endpoints, and `cluster commit --wait`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Output;
use std::sync::mpsc::{Receiver, channel};

use crate::harness::{
    Cluster, Node, Request, assert_success, free_ports, run, stator, stderr, stdout,
    version_to_commit, wait_until,
};

fn with_endpoints(addresses: &[&str], arguments: &[&str]) -> Output {
    let endpoints: Vec<_> = addresses.iter().map(|address| format!("http://{address}")).collect();
    let mut command = stator(arguments);
    command.env("STATOR_ENDPOINT", endpoints.join(","));
    run(command)
}

fn dead_address() -> String {
    format!("127.0.0.1:{}", free_ports(1))
}

/// Starts a mock server that answers `/readyz` with `readyz`. For any other request, it sends the request
/// line to the returned channel and hangs up.
fn mock(readyz: String) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let lines = BufReader::new(&socket).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            match head.first() {
                Some(line) if line.contains("/readyz") => drop(socket.write_all(readyz.as_bytes())),
                Some(line) => drop(sender.send(line.clone())),
                None => {}
            }
        }
    });
    (address, requests)
}

fn empty_response(status: &str) -> String {
    format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
}

#[test]
fn commands_skip_dead_silent_and_unready_nodes() {
    let (dir, node) = Node::standalone(&["--partitions", "8"]);
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let silent_address = silent.local_addr().expect("it is bound").to_string();
    let (unready, requests) = mock(empty_response("503 Service Unavailable"));
    let addresses = [&*silent_address, &dead_address(), &unready, &node.http];
    let cli = |arguments: &[&str]| assert_success(&with_endpoints(&addresses, arguments));
    cli(&["put", "carts", "a", "milk"]);
    assert_eq!(cli(&["get", "carts", "a"]).trim(), "milk");
    assert_eq!(cli(&["add", "strong.counts", "a", "2"]).trim(), "2");
    assert!(cli(&["cluster", "status"]).contains("n1"));
    cli(&["backup", dir.path().join("backups").to_str().expect("plain")]);
    assert_eq!(requests.try_recv().ok(), None);

    let recover = with_endpoints(&addresses, &["cluster", "recover", "--force"]);
    assert_eq!(recover.status.code(), Some(2), "{}", stderr(&recover));

    let dead = [dead_address(), dead_address()];
    let output = with_endpoints(&[&dead[0], &dead[1]], &["put", "carts", "a", "tea"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(dead.iter().all(|address| stderr(&output).contains(address)), "{}", stderr(&output));
}

#[test]
fn import_fails_over_when_node_dies() {
    let (dir, node) = Node::standalone(&["--partitions", "8"]);
    let rows = dir.path().join("rows.csv");
    std::fs::write(&rows, "id,item\na,milk\nb,tea\n").expect("writable");
    let import = ["import", "carts", rows.to_str().expect("plain"), "--key-field", "id"];
    // Retry, because on a stalled machine the real node may win the probe.
    wait_until("the dying node was chosen first", || {
        let (dying, requests) = mock(empty_response("200 OK"));
        assert_success(&with_endpoints(&[&dying, &node.http], &import));
        requests.try_recv().ok()
    });
    assert_eq!(assert_success(&node.cli(&["keys", "carts"])).lines().count(), 2);
}

#[test]
fn warns_when_user_overrides_token() {
    let mut command = stator(&["keys", "carts", "--user", "ann", "--endpoint", &dead_address()]);
    command.env("STATOR_PASSWORD", "secret").env("STATOR_TOKEN", "token");
    let warning = "STATOR_TOKEN is ignored, since --user or STATOR_USER names ann";
    assert!(stderr(&run(command)).contains(warning));
}

#[test]
fn indeterminate_write_is_not_retried_elsewhere() {
    let [(first, first_requests), (second, second_requests)] =
        [(); 2].map(|()| mock(empty_response("200 OK")));
    let put = with_endpoints(&[&first, &second], &["put", "carts", "a", "milk"]);
    assert_eq!(put.status.code(), Some(3), "{}", stderr(&put));
    let requests: Vec<String> =
        first_requests.try_iter().chain(second_requests.try_iter()).collect();
    assert_eq!(requests.len(), 1, "{requests:?}");
}

#[test]
fn commit_waits_until_ring_settles() {
    let mut cluster = Cluster::with_founder_flags(3, &["--init", "--partitions", "8"]);
    assert_eq!(cluster.nodes[0].send(&Request::put("/v1/kv/carts/a", "milk")).status, 204);
    let commit = |node: &Node, staged: &str, flags: &[&str]| {
        let version = wait_until("it is staged", || {
            let plan = stdout(&node.cli(&["cluster", "plan"]));
            version_to_commit(&plan).filter(|_| plan.contains(staged))
        });
        node.cli(&[&["cluster", "commit", "--version", &version, "--wait"], flags].concat())
    };
    cluster.add(2, &[]);
    let seed = cluster.nodes[0].peer.clone();
    cluster.nodes[3].start(&["--join", &seed]);
    assert!(assert_success(&commit(&cluster.nodes[0], "join n4", &[])).contains("is settled"));
    let document = Cluster::document(&cluster.nodes[0]).expect("it answers");
    assert!(document["transition"].is_null(), "{document}");

    // The only endpoint is the node that leaves.
    cluster.nodes[..4].iter().for_each(Cluster::wait_settled);
    assert_success(&cluster.nodes[1].cli(&["cluster", "leave", "n2"]));
    assert!(assert_success(&commit(&cluster.nodes[1], "leave n2", &[])).contains("is settled"));

    // The change can never settle if the joining node has died.
    Cluster::wait_settled(&cluster.nodes[0]);
    cluster.nodes[4].start(&["--join", &seed]);
    wait_until("n5's join is staged", || {
        stdout(&cluster.nodes[0].cli(&["cluster", "plan"])).contains("join n5").then_some(())
    });
    cluster.nodes[4].kill();
    let output = commit(&cluster.nodes[0], "join n5", &["--timeout", "500ms"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("is not settled after 500ms"), "{}", stderr(&output));
}

/// A balancer may pass each request to another node, so a backup would read one replica twice and another never.
#[test]
fn backup_reads_no_replica_through_a_proxy() {
    let (dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["put", "carts", "alice", "apple"]));
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (proxy, upstream) =
        (listener.local_addr().expect("it is bound").to_string(), node.http.clone());
    let (sender, requests) = channel();
    std::thread::spawn(move || -> std::io::Result<()> {
        loop {
            let (mut client, mut server) = (listener.accept()?.0, TcpStream::connect(&upstream)?);
            let (mut responses, mut reply_to) = (server.try_clone()?, client.try_clone()?);
            std::thread::spawn(move || std::io::copy(&mut responses, &mut reply_to));
            let (sender, mut buffer) = (sender.clone(), [0; 4096]);
            std::thread::spawn(move || {
                while let Ok(length @ 1..) = client.read(&mut buffer) {
                    let _ = sender.send(String::from_utf8_lossy(&buffer[..length]).into_owned());
                    let _ = server.write_all(&buffer[..length]);
                }
            });
        }
    });
    let target = dir.path().join("backup").display().to_string();
    let output = assert_success(&node.cli(&["backup", &target, "--endpoint", &proxy]));
    assert!(output.contains("1 object"), "{output}");
    let requests: String = requests.try_iter().collect();
    assert!(
        requests.contains("GET /v1/cluster") && !requests.contains("GET /v1/backup/"),
        "{requests}"
    );
}
