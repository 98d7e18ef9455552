//! The addresses of host names, shared by all clients of the process.
//!
//! While the first name server is down, each lookup takes 5 s or more, which is longer than an attempt. So lookups
//! run in the background, and a connection uses the last known addresses if a new lookup is slow.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::timer;

/// How long a request waits for the first address of a name, before its own timeout starts.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a lookup may take before the last known addresses are used. It must fit into a probe.
const REFRESH_WAIT: Duration = Duration::from_millis(200);
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The latest lookup of each name.
static LOOKUPS: Mutex<BTreeMap<String, Lookup>> = Mutex::new(BTreeMap::new());

type LookupResult = Result<Vec<SocketAddr>, String>;

#[derive(Clone)]
struct Lookup {
    started_at: Instant,
    /// The result of the last earlier lookup that has succeeded.
    previous: Option<Vec<SocketAddr>>,
    /// `None` while it runs.
    result: watch::Receiver<Option<LookupResult>>,
}

impl Lookup {
    fn start(host: &str, previous: Option<Vec<SocketAddr>>) -> io::Result<Self> {
        let (sender, result) = watch::channel(None);
        let host = host.to_owned();
        // A blocking task of Tokio would delay the end of the runtime, and so that of a command.
        std::thread::Builder::new().name("stator-lookup".to_owned()).spawn(move || {
            let found = (host.as_str(), 0).to_socket_addrs();
            sender.send_replace(Some(found.map(Vec::from_iter).map_err(|error| error.to_string())));
        })?;
        Ok(Self { started_at: Instant::now(), previous, result })
    }

    fn is_current(&self) -> bool {
        self.result.borrow().is_none() || self.started_at.elapsed() < MIN_REFRESH_INTERVAL
    }

    fn has_addresses(&self) -> bool {
        self.previous.is_some() || matches!(*self.result.borrow(), Some(Ok(_)))
    }

    fn known_addresses(&self) -> Option<Vec<SocketAddr>> {
        self.result.borrow().clone().and_then(Result::ok).or_else(|| self.previous.clone())
    }

    async fn wait(mut self) -> LookupResult {
        let max_wait = match self.previous {
            Some(_) => REFRESH_WAIT.saturating_sub(self.started_at.elapsed()),
            None => FIRST_LOOKUP_TIMEOUT,
        };
        let result = async { self.result.wait_for(Option::is_some).await.ok()?.clone() };
        match timer::timeout(max_wait, result).await {
            Ok(Some(result)) => result,
            _ => self.previous.ok_or_else(|| "no name server responds".to_owned()),
        }
    }
}

/// Starts a lookup, unless one is running or recent.
fn current_lookup(host: &str) -> io::Result<Lookup> {
    let mut lookups = LOOKUPS.lock();
    let previous = match lookups.get(host) {
        Some(last) if last.is_current() => return Ok(last.clone()),
        last => last.and_then(Lookup::known_addresses),
    };
    let lookup = Lookup::start(host, previous)?;
    lookups.insert(host.to_owned(), lookup.clone());
    Ok(lookup)
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// The addresses of `host` for a new connection. Their port is 0.
pub(super) async fn host_addresses(host: &str) -> io::Result<Vec<SocketAddr>> {
    if let Some(ip) = parse_ip(host) {
        return Ok(vec![(ip, 0).into()]);
    }
    let result = current_lookup(host.trim_matches(['[', ']']))?.wait().await;
    result.map_err(|cause| io::Error::other(format!("{host} can't be resolved: {cause}")))
}

/// The addresses of `host:port` for a new connection.
pub(crate) async fn addresses(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let parts =
        authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or_else(|| io::Error::other("the address has no port"))?;
    let mut found = host_addresses(host).await?;
    for address in &mut found {
        address.set_port(port);
    }
    Ok(found)
}

/// Waits until `host:port` has had an address. Call it before the timeout of a request starts.
pub(crate) async fn await_first(authority: &str) -> io::Result<()> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    if parse_ip(host).is_some() || LOOKUPS.lock().get(host).is_some_and(Lookup::has_addresses) {
        return Ok(());
    }
    // Boxed, since every request would otherwise carry the state of this rare wait.
    Box::pin(host_addresses(host)).await.map(drop)
}

#[cfg(test)]
mod tests;
