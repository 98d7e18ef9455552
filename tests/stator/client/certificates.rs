//! A client reads its CA, certificate and key again when they are renewed.

use std::fs;
use std::sync::Arc;

use stator_client::{Client, Endpoint, Tls};

use crate::harness::{Node, wait_until};
use crate::native::runtime;
use crate::tls::{Certificate, as_strs};

const FILES: [&str; 3] = ["ca.pem", "127.0.0.1.pem", "127.0.0.1-key.pem"];

#[test]
fn new_connection_uses_renewed_files() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [live, renewed] = ["live", "renewed"].map(|name| dir.path().join(name));
    Certificate::new(&renewed, &["127.0.0.1"]);
    let [ca, certificate, key] = FILES.map(|name| live.join(name));
    let mut flags = Certificate::new(&live, &["127.0.0.1"]).flags();
    flags.extend(
        ["--tls", "required", "--tls-client-ca", ca.to_str().expect("plain")].map(Into::into),
    );
    let mut node = Node::new(dir.path(), "n1").with_flags(&as_strs(&flags));
    node.start(&[]);

    let tls = Tls::of_files(Some(&ca), Some(&certificate), Some(&key)).expect("they are valid");
    let endpoint: Endpoint = format!("https://{}", node.http).parse().expect("an endpoint");
    let client = Client::new(endpoint.with_tls(&tls));
    let runtime = runtime();
    let connect = || wait_until("the client connects", || runtime.block_on(client.ready()).ok());
    connect();

    // Halfway through a renewal, the files don't match, so the old ones still count.
    let before = tls.to_rustls();
    let renew = |name: &str| fs::copy(renewed.join(name), live.join(name)).expect("a copy");
    renew("127.0.0.1.pem");
    assert!(Arc::ptr_eq(&before, &tls.to_rustls()));

    // With another CA, the node and the client accept only each other's new files.
    node.kill();
    for name in FILES {
        renew(name);
    }
    node.start(&[]);
    connect();
}
