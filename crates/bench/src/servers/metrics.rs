//! Reads the nodes' store sync counts from `/metrics`.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::{AUTHORIZATION, HOST};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use stator_client::Endpoint;
use stator_remote::wire;

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Fetches the total sync count of all nodes. Returns `None` if any node fails to report its count.
pub(super) async fn syncs(nodes: &[Endpoint]) -> Option<u64> {
    let requests = nodes.iter().map(|node| async {
        let page = tokio::time::timeout(TIMEOUT, fetch_metrics(node)).await.ok()??;
        parse_syncs(&page)
    });
    join_all(requests).await.into_iter().sum()
}

async fn fetch_metrics(node: &Endpoint) -> Option<String> {
    let socket = wire::connect(node.authority(), node.tls()).await.ok()?;
    let (mut sender, connection) = handshake(TokioIo::new(socket)).await.ok()?;
    tokio::spawn(connection);
    let mut request = Request::get("/metrics").header(HOST, node.authority());
    if let Some(credentials) = node.credentials() {
        request = request.header(AUTHORIZATION, credentials.header().ok()?);
    }
    let response = sender.send_request(request.body(Full::<Bytes>::default()).ok()?).await.ok()?;
    if response.status() != StatusCode::OK {
        return None;
    }
    let body = response.into_body().collect().await.ok()?.to_bytes();
    String::from_utf8(body.to_vec()).ok()
}

fn parse_syncs(page: &str) -> Option<u64> {
    let line = page.lines().find_map(|line| line.strip_prefix("stator_store_syncs_total "))?;
    let syncs: f64 = line.trim().parse().ok()?;
    Some(syncs as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sync_counter() {
        let page = "# HELP stator_store_syncs_total Syncs since the store was opened.\n\
                    # TYPE stator_store_syncs_total counter\nstator_store_syncs_total 4711.0\n\
                    stator_store_batches_total 9.0\n";
        assert_eq!(parse_syncs(page), Some(4711));
        assert_eq!(parse_syncs("redis 1\n"), None);
    }
}
