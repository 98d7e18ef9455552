use stator_node::FreezeDetector;
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::backend::DEFAULT_TIMEOUT;
use crate::input::{Input, TrackedSocket};
use crate::memory::Memory;

#[tokio::test]
async fn keepalive_matches_redis() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let stream = TcpStream::connect(address).await.expect("it listens");
    let stream = TrackedSocket::new(stream, Input::since_start(&FreezeDetector::default()));
    let (_closing_tx, closing) = watch::channel(());
    let stall_tracker = StallTracker::register(&Memory::default());
    let limits = ConnectionLimits::default();
    let stream =
        Stream::new(Socket::Plain(stream), limits, DEFAULT_TIMEOUT, closing, stall_tracker);
    let socket = SockRef::from(stream.stream.tcp());
    assert!(socket.keepalive().expect("it is known"));
    let idle_time = socket.tcp_keepalive_time().expect("it is known");
    assert_eq!(idle_time, Duration::from_mins(5));
}
