//! Opens the connections of an HTTP client, each with the current addresses and certificates.

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::Uri;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tower_service::Service;

use super::resolver;
use crate::endpoint::Endpoint;
use crate::tls::Tls;

/// How long opening a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The idle time before the first TCP keepalive probe. A listing may be silent for a long time, so only
/// keepalives can detect that the node's machine has vanished.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of unanswered probes after which the connection is dropped.
const KEEPALIVE_RETRIES: u32 = 3;
/// Ends an upload that makes no progress. Otherwise a cancelled one keeps its connection while the node is frozen.
#[cfg(target_os = "linux")]
const STALLED_UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);

type Https = HttpsConnector<HttpConnector<Resolver>>;

#[derive(Clone)]
pub(super) struct Connector {
    tcp: HttpConnector<Resolver>,
    tls: Tls,
    /// The name that the certificate must have, if requests name one of its addresses instead.
    server_name: Option<ServerName<'static>>,
}

impl Connector {
    pub(super) fn new(endpoint: &Endpoint) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(Resolver);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_keepalive(Some(KEEPALIVE_IDLE));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(KEEPALIVE_RETRIES));
        #[cfg(target_os = "linux")]
        tcp.set_tcp_user_timeout(Some(STALLED_UPLOAD_TIMEOUT));
        tcp.enforce_http(false);
        let tls = endpoint.tls().cloned().unwrap_or_else(Tls::without_roots);
        let host = endpoint.as_authority().host();
        let server_name = endpoint.address().and_then(|_| host.to_owned().try_into().ok());
        Self { tcp, tls, server_name }
    }
}

impl Service<Uri> for Connector {
    type Response = <Https as Service<Uri>>::Response;
    type Error = <Https as Service<Uri>>::Error;
    type Future = <Https as Service<Uri>>::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let config = ClientConfig::clone(&self.tls.to_rustls());
        let mut builder = HttpsConnectorBuilder::new().with_tls_config(config).https_or_http();
        if let Some(name) = &self.server_name {
            builder = builder.with_server_name_resolver(FixedServerNameResolver::new(name.clone()));
        }
        builder.enable_http1().wrap_connector(self.tcp.clone()).call(uri)
    }
}

#[derive(Clone)]
pub(super) struct Resolver;

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(async move { Ok(resolver::host_addresses(name.as_str()).await?.into_iter()) })
    }
}
