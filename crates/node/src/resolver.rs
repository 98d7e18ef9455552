//! Looks up peers' names apart from the dial and its timeout.
//!
//! If the first name server is dead, every lookup takes as long as a whole dial may. So a first lookup gets the time
//! that it needs. A later one is awaited only briefly, before the last known addresses are tried instead: the
//! handshake shows whether they are still right.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a dial waits for a fresh lookup if it has addresses to fall back on.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Runs one lookup of a name at a time, however many links dial it.
pub(crate) struct Resolver {
    lookup: Arc<Lookup>,
    names: Mutex<HashMap<String, watch::Sender<Name>>>,
}

#[derive(Debug, Default)]
struct Name {
    is_being_looked_up: bool,
    /// The result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    last_error: String,
}

impl Resolver {
    fn new(lookup: Arc<Lookup>) -> Self {
        Self { lookup, names: Mutex::default() }
    }

    /// The addresses of `host:port`.
    pub(crate) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let sender = self.names.lock().entry(address.to_owned()).or_default().clone();
        let mut receiver = sender.subscribe();
        self.start_lookup(address, &sender)?;
        if sender.borrow().addresses.is_empty() {
            receiver.changed().await.expect("this task has a sender");
        } else {
            // After a timeout, the lookup still serves the next dial.
            _ = timeout(REFRESH_TIMEOUT, receiver.changed()).await;
        }
        let name = receiver.borrow();
        if name.addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, name.last_error.clone()));
        }
        Ok(name.addresses.clone())
    }

    /// Starts a lookup unless one is running. Receivers are woken only by its end.
    fn start_lookup(&self, address: &str, sender: &watch::Sender<Name>) -> io::Result<()> {
        let mut result = Ok(());
        sender.send_if_modified(|name| {
            if !name.is_being_looked_up {
                result = self.spawn_lookup(address.to_owned(), sender.clone());
                name.is_being_looked_up = result.is_ok();
            }
            false
        });
        result
    }

    /// Uses a thread of its own, since a runtime would wait for the lookup before it stops.
    fn spawn_lookup(&self, address: String, sender: watch::Sender<Name>) -> io::Result<()> {
        let lookup = Arc::clone(&self.lookup);
        let run = move || {
            let result = lookup(&address);
            sender.send_modify(|name| {
                name.is_being_looked_up = false;
                match result {
                    Ok(addresses) => name.addresses = addresses,
                    Err(error) => name.last_error = error.to_string(),
                }
            });
        };
        std::thread::Builder::new().name("stator-lookup".to_owned()).spawn(run).map(drop)
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new(Arc::new(|address| Ok(address.to_socket_addrs()?.collect())))
    }
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    type Answer = io::Result<Vec<SocketAddr>>;

    /// A resolver whose lookups wait for the test's answers.
    fn scripted() -> (Resolver, mpsc::Sender<Answer>) {
        let (answers, receiver) = mpsc::channel();
        let receiver = Mutex::new(receiver);
        let lookup = move |_: &str| receiver.lock().recv().unwrap_or_else(|_| Ok(Vec::new()));
        (Resolver::new(Arc::new(lookup)), answers)
    }

    fn addresses(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    #[tokio::test]
    async fn slow_or_failed_lookup_falls_back_to_the_last_addresses() {
        let (resolver, answers) = scripted();
        let resolve = async || resolver.resolve("n1.example:7410").await;
        answers.send(Err(io::Error::other("no such host"))).expect("the resolver exists");
        assert_eq!(resolve().await.expect_err("nothing is known").to_string(), "no such host");
        answers.send(Ok(addresses(1))).expect("the resolver exists");
        assert_eq!(resolve().await.expect("it was found"), addresses(1));
        assert_eq!(resolve().await.expect("the name server is silent"), addresses(1));
        answers.send(Err(io::Error::other("timed out"))).expect("the resolver exists");
        assert_eq!(resolve().await.expect("the name server has failed"), addresses(1));
        answers.send(Ok(addresses(2))).expect("the resolver exists");
        while resolve().await.expect("it is known") != addresses(2) {}
    }
}
