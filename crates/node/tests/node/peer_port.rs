//! Invalid traffic on the peer port: the node closes the connection and keeps serving.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use crate::rig::{config, join_config, put, start, start_ready, temp_dir, wait_for_plan};

/// Sends `bytes`, and returns everything the node sends before it closes the connection.
fn send_raw(address: SocketAddr, bytes: Vec<u8>, shutdown: Option<Shutdown>) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("connected");
    stream.set_read_timeout(Some(Duration::from_secs(30))).expect("set");
    // The node may close the connection before the write completes, which is fine.
    let _ = stream.write_all(&bytes);
    if let Some(shutdown) = shutdown {
        let _ = stream.shutdown(shutdown);
    }
    let mut response = Vec::new();
    match stream.read_to_end(&mut response) {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
        Err(error) => panic!("the node did not hang up: {error}"),
    }
    response
}

#[tokio::test]
async fn invalid_frames_close_only_their_connection() {
    let dir = temp_dir();
    let node = start_ready(config("n1", dir.path())).await;
    let address = node.peer_address();
    let half_close = Some(Shutdown::Write);
    let cases: Vec<(Vec<u8>, Option<Shutdown>)> = vec![
        (b"GET / HTTP/1.1\r\nHost: n1\r\n\r\n".to_vec(), None),
        (vec![0xff; 100_000], None),
        (vec![0; 2], None),
        ([&[0, 200][..], &[7; 200]].concat(), None),
        ([&[0, 200][..], &[7; 10]].concat(), half_close),
        (vec![0], half_close),
        (Vec::new(), half_close),
    ];
    for (bytes, shutdown) in cases {
        let label = format!("{} bytes beginning {:?}", bytes.len(), &bytes[..bytes.len().min(8)]);
        let response = tokio::task::spawn_blocking(move || send_raw(address, bytes, shutdown))
            .await
            .unwrap_or_else(|error| panic!("{label}: {error}"));
        assert!(response.is_empty(), "{label}: expected no response, got {response:?}");
        put(&node.handle(), "cart", b"milk").await.expect("the node keeps serving");
    }
    node.stop().await;
}

#[tokio::test]
async fn idle_connections_do_not_block_peers() {
    let (dir1, dir2) = (temp_dir(), temp_dir());
    let n1 = start_ready(config("n1", dir1.path())).await;
    let idle_connections: Vec<TcpStream> =
        (0..100).map(|_| TcpStream::connect(n1.peer_address()).expect("connected")).collect();
    let n2 = start(join_config("n2", dir2.path(), &n1)).await;
    wait_for_plan(&n1.handle(), 1).await;
    drop(idle_connections);
    n1.stop().await;
    n2.stop().await;
}
