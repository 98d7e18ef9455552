//! Chooses one of several nodes before a command sends anything else, so that no write is ever sent twice.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use stator_client::{Client, ClientError, Endpoint};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use crate::failure::Failure;

/// The head start of each node over the next, so that the first is usually the only one asked.
const STAGGER: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// Replaces each name of several nodes by their addresses. A frozen node still accepts connections, so it would hide the others.
pub(super) async fn resolve(endpoints: Vec<Endpoint>) -> Vec<Endpoint> {
    let resolve = async |endpoint: Endpoint| {
        // If this fails, the connection's own lookup reports the error.
        let found = timeout(MAX_DELAY, lookup_host(endpoint.authority().to_owned())).await;
        let addresses = found.ok().and_then(Result::ok).into_iter().flatten().collect();
        by_address(endpoint, addresses)
    };
    join_all(endpoints.into_iter().map(resolve)).await.concat()
}

fn by_address(endpoint: Endpoint, addresses: Vec<SocketAddr>) -> Vec<Endpoint> {
    // One of each IP version, as `localhost` has them, is a single node.
    let ipv4 = addresses.iter().filter(|address| address.is_ipv4()).count();
    if ipv4.max(addresses.len() - ipv4) <= 1 {
        return vec![endpoint];
    }
    addresses.into_iter().map(|address| endpoint.clone().at_address(address)).collect()
}

/// A client for the first node to say that it is ready. If none is, one that answers at all will do: it can still show
/// the cluster's state, or say what is wrong. A single node is not probed.
pub(crate) async fn choose(endpoints: &[Endpoint]) -> Result<Client, Failure> {
    if let [only] = endpoints {
        return Ok(Client::new(only.clone()));
    }
    let probe = async |(index, endpoint): (u32, &Endpoint)| {
        sleep((STAGGER * index).min(MAX_DELAY)).await;
        let client = Client::new(endpoint.clone());
        let result = client.ready().await;
        (index, client, result)
    };
    let mut probes: FuturesUnordered<_> = (0..).zip(endpoints).map(probe).collect();
    let mut failed = Vec::new();
    while let Some((index, client, result)) = probes.next().await {
        match result {
            Ok(()) => return Ok(client),
            Err(error) => failed.push((index, client, error)),
        }
    }
    failed.sort_by_key(|(index, ..)| *index);
    if let Some((_, client, _)) = failed.iter().find(|(.., error)| is_not_ready(error)) {
        return Ok(client.clone());
    }
    let cause = |(_, client, error): &(u32, Client, ClientError)| match error {
        ClientError::Problem(_) => format!("\n  {}: {error}", client.endpoint()),
        _ => format!("\n  {error}"),
    };
    let causes: String = failed.iter().map(cause).collect();
    let failure =
        Failure::new(format!("none of the {} endpoints can be used:{causes}", failed.len()));
    Err(match failed.iter().find_map(|(.., error)| error.advice()) {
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
    fn only_a_name_of_several_nodes_is_split() {
        let split = |addresses: &[&str]| -> Vec<String> {
            let addresses = addresses.iter().map(|text| text.parse().expect("valid")).collect();
            let endpoints = by_address("db:1".parse().expect("valid"), addresses);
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
