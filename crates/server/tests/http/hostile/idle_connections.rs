//! Large numbers of idle connections.

use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::TIMEOUT;
use crate::client::Api;
use crate::fake::Fake;

/// Raises the open file limit, since both ends of each connection are in this process.
fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("it is allowed");
}

#[tokio::test]
async fn idle_connections_do_not_block_other_clients() {
    raise_file_limit();
    let limits = ConnectionLimits { max_connections: 1001, ..ConnectionLimits::default() };
    let api = Api::with_config(Fake::new(), HttpConfig::default(), limits).await;
    let mut idle = Vec::new();
    for number in 0..1000 {
        let mut stream = api.connect().await;
        // Mix complete requests, partial requests and silent connections.
        match number % 3 {
            0 => {
                let request = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
                stream.write_all(request).await.expect("write succeeds");
                let mut response = [0; 12];
                stream.read_exact(&mut response).await.expect("a response");
            }
            1 => stream.write_all(b"GET /livez HTTP/1.1\r\nHo").await.expect("write succeeds"),
            _ => {}
        }
        idle.push(stream);
    }
    for _ in 0..20 {
        let put = tokio::time::timeout(TIMEOUT, api.put("/v1/kv/b/k", b"v"));
        assert_eq!(put.await.expect("in time").status, 204);
    }
    // Take the last connection slot, so that the next client is refused.
    let mut last = api.connect().await;
    assert_eq!(api.get("/livez").await.status, 200);
    let over_limit = api.get("/v1/kv/b/k").await;
    assert_eq!((over_limit.status, over_limit.header("retry-after")), (503, Some("1")));
    last.shutdown().await.expect("it is closed");
    drop((last, idle));
    let recovery = async { while api.put("/v1/kv/b/k", b"v").await.status != 204 {} };
    tokio::time::timeout(TIMEOUT, recovery).await.expect("connections are accepted again");
}
