use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::freeze::{Freezes, Tracked};
use crate::memory::Memory;

#[tokio::test]
async fn clients_are_probed_after_five_minutes_as_in_redis() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let stream = TcpStream::connect(address).await.expect("it listens");
    let stream = Tracked::new(stream, Freezes::default().arrival_now());
    let (_open, closing) = watch::channel(());
    let standing = Standing::known_to(&Memory::default());
    let stream = Stream::new(Socket::Plain(stream), ConnectionLimits::default(), closing, standing);
    let socket = SockRef::from(stream.stream.tcp());
    assert!(socket.keepalive().expect("it is known"));
    let silence = socket.tcp_keepalive_time().expect("it is known");
    assert_eq!(silence, Duration::from_mins(5));
}
