//! Copies one direction of a proxied connection, delaying the data according to the link's state.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::network::LinkState;

const CHUNK_BYTES: usize = 16 * 1024;
/// Reading pauses when this many chunks are queued, as with a full TCP window.
const MAX_QUEUED_CHUNKS: usize = 64;

/// Forwards bytes until the sender closes and all its data is delivered.
pub(super) async fn pump(
    from: OwnedReadHalf,
    to: OwnedWriteHalf,
    link: watch::Receiver<LinkState>,
) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    tokio::try_join!(read(from, sender, link.clone()), write(to, receiver, link)).map(drop)
}

async fn read(
    mut from: OwnedReadHalf,
    sender: mpsc::Sender<(Instant, Bytes)>,
    link: watch::Receiver<LinkState>,
) -> io::Result<()> {
    loop {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        if from.read_buf(&mut chunk).await? == 0 {
            return Ok(());
        }
        let mut deliver_at = Instant::now();
        if let LinkState::Slow(delay) = *link.borrow() {
            deliver_at += delay;
        }
        let result = sender.send((deliver_at, chunk.freeze())).await;
        result.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
    }
}

async fn write(
    mut to: OwnedWriteHalf,
    mut receiver: mpsc::Receiver<(Instant, Bytes)>,
    link: watch::Receiver<LinkState>,
) -> io::Result<()> {
    while let Some((deliver_at, chunk)) = receiver.recv().await {
        tokio::time::sleep_until(deliver_at).await;
        wait_for_link(link.clone(), |link| link != LinkState::Silent).await;
        to.write_all(&chunk).await?;
    }
    Ok(())
}

/// Waits until the link's state satisfies `predicate`.
pub(super) async fn wait_for_link(
    mut link: watch::Receiver<LinkState>,
    predicate: impl Fn(LinkState) -> bool,
) {
    if link.wait_for(|link| predicate(*link)).await.is_err() {
        // The network was dropped at the end of the test, so block forever.
        std::future::pending::<()>().await;
    }
}
