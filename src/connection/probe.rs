//! Chooses a node by probing the endpoints up front. Trying each with the real request instead could send a
//! write twice.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use stator_client::{Client, ClientError, Endpoint};
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::failure::Failure;

/// The delay between probes, so that usually only the first node is contacted.
const STAGGER: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Expands each DNS name shared by several nodes into their addresses. Otherwise a frozen node, which still
/// accepts connections, could hide the others.
pub(super) async fn resolve(endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
    let resolve = async |endpoint: Endpoint| {
        // If this fails, the connection's own lookup reports the error.
        let lookup = timeout(MAX_DELAY, lookup_host(endpoint.authority().to_owned())).await;
        let addresses = lookup.ok().and_then(Result::ok).into_iter().flatten().collect();
        split_by_address(endpoint, addresses)
    };
    join_all(endpoints.into_iter().map(resolve)).await.concat()
}

fn split_by_address(endpoint: Endpoint, addresses: Vec<SocketAddr>) -> Vec<Endpoint> {
    // One IPv4 and one IPv6 address, as for `localhost`, count as a single node.
    let ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count();
    if ipv4.max(addresses.len() - ipv4) <= 1 {
        return vec![endpoint];
    }
    addresses.into_iter().map(|address| endpoint.clone().at_address(address)).collect()
}

/// Returns a client for the first node that is strictly ready. Falls back to one that is ready, and then to
/// one that merely responds, since it can still show the cluster's state or explain the problem. A single endpoint is not
/// probed.
pub(crate) async fn choose(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    if let [endpoint] = endpoints {
        return Ok(Client::new(endpoint.clone()));
    }
    let probe = async |(index, endpoint): (u32, &Endpoint)| {
        sleep((STAGGER * index).min(MAX_DELAY)).await;
        let client = Client::new(endpoint.clone());
        let result = client.strictly_ready().await;
        (index, client, result)
    };
    let mut probes: FuturesUnordered<_> = (0..).zip(endpoints).map(probe).collect();
    let mut failures = Vec::new();
    let mut ready = None;
    loop {
        let next = match ready {
            // Don't wait long for a better node, since the others may be unreachable.
            Some((_, deadline)) => timeout_at(deadline, probes.next()).await.ok().flatten(),
            None => probes.next().await,
        };
        let Some((index, client, result)) = next else { break };
        match result {
            Ok(()) => return Ok(client),
            Err(error)
                if ready.is_none() && is_not_ready(&error) && client.ready().await.is_ok() =>
            {
                ready = Some((client, Instant::now() + 2 * MAX_DELAY));
            }
            Err(error) => failures.push((index, client, error)),
        }
    }
    if let Some((client, _)) = ready {
        return Ok(client);
    }
    failures.sort_by_key(|(index, ..)| *index);
    if let Some((_, client, _)) = failures.iter().find(|(.., error)| is_not_ready(error)) {
        return Ok(client.clone());
    }
    let cause = |(_, client, error): &(u32, Client, ClientError)| match error {
        ClientError::Problem(_) => format!("\n  {}: {error}", client.endpoint()),
        _ => format!("\n  {error}"),
    };
    let causes: String = failures.iter().map(cause).collect();
    let failure =
        Failure::new(format!("none of the {} endpoints can be used:{causes}", failures.len()));
    Err(match failures.iter().find_map(|(.., error)| error.advice()) {
        Some(advice) => failure.with_advice(advice),
        None => failure,
    })
}

fn is_not_ready(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if problem.slug == "not-ready")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_only_names_shared_by_several_nodes() {
        let split = |addresses: &[&str]| -> Vec<String> {
            let addresses = addresses.iter().map(|text| text.parse().expect("valid")).collect();
            let endpoints = split_by_address("db:1".parse().expect("valid"), addresses);
            endpoints.iter().map(Endpoint::to_string).collect()
        };
        assert_eq!(split(&[]), ["http://db:1"]);
        assert_eq!(split(&["[::1]:1", "127.0.0.1:1"]), ["http://db:1"]);
        assert_eq!(
            split(&["127.0.0.1:1", "127.0.0.2:1"]),
            ["http://db:1 (127.0.0.1)", "http://db:1 (127.0.0.2)"]
        );
    }
}
