//! Tests the native protocol against real nodes, through the CLI, the client crate and the examples.

mod cart;
mod commands;
mod examples;
mod failures;
mod ring;

use std::process::Output;

use stator_client::{ClientKey, NewObject, ObjectName, RequestOptions, RingClient, RingOptions};
use stator_wire::secret::Secret;

use crate::harness::{Node, REQUEST_TIMEOUT, run};

/// The client key of clusters without a secret.
pub(crate) fn key() -> ClientKey {
    ClientKey::derive(&Secret::new(*b""))
}

/// Runs a command against a node with the client key.
pub(crate) fn cli(node: &Node, arguments: &[&str]) -> Output {
    let mut command = node.cli_command(arguments);
    command.env("STATOR_CLIENT_KEY", key().expose());
    run(command)
}

/// Options for reaching these nodes over HTTP.
fn http_options(nodes: &[Node]) -> RingOptions {
    let mut endpoints = nodes.iter().map(|node| node.http.parse().expect("an endpoint"));
    let first = endpoints.next().expect("a node");
    endpoints.fold(RingOptions::new(first), RingOptions::and_endpoint)
}

/// Like [`http_options`], but for the native protocol.
fn native_options(nodes: &[Node]) -> RingOptions {
    http_options(nodes).with_key(Some(key()))
}

/// Creates a native client with these nodes as seeds.
pub(crate) fn client(nodes: &[Node]) -> RingClient {
    RingClient::new(native_options(nodes))
}

pub(crate) fn long_timeout() -> RequestOptions {
    RequestOptions { timeout: Some(REQUEST_TIMEOUT), ..RequestOptions::default() }
}

fn name(key: &str) -> ObjectName<'_> {
    ObjectName { bucket: b"things", key: key.as_bytes() }
}

fn value(text: &str) -> NewObject {
    NewObject { value: text.to_owned().into(), ..NewObject::default() }
}

pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Runtime::new().expect("threads")
}
