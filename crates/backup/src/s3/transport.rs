//! The HTTP transport of the S3 client: `reqwest`, configured from `object_store`'s client options.
//!
//! `object_store`'s own transport depends on a bundle of CAs whose licence `deny.toml` doesn't allow. This one trusts
//! the system's CAs, like Stator's other clients. It never follows redirects, since that would drop the signature.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_LENGTH;
use http::{Method, Response};
use http_body_util::BodyExt;
use object_store::ClientConfigKey as Key;
use object_store::ClientOptions;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect::Policy;
use reqwest::{Body, Certificate, Client, ClientBuilder, NoProxy, Proxy};

type BoxError = Box<dyn Error + Send + Sync>;

const DEFAULT_USER_AGENT: &str = concat!("stator/", env!("CARGO_PKG_VERSION"));

#[derive(Debug)]
pub(super) struct Transport(Client);

impl Transport {
    /// Creates a transport that trusts `cas` beside the system's CAs.
    pub(super) fn new(options: &ClientOptions, cas: &[Certificate]) -> Result<Self, BoxError> {
        // `reqwest` uses the process's provider. This fails only if one is already installed.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let builder = || Options(options).builder(cas);
        match builder()?.build() {
            Ok(client) => Ok(Self(client)),
            // Invalid system CAs must not prevent plain HTTP, or TLS with a private CA.
            Err(_) => Ok(Self(builder()?.tls_built_in_root_certs(false).build()?)),
        }
    }

    pub(super) async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        // Stores require the length even of an empty body.
        if !matches!(head.method, Method::GET | Method::HEAD) {
            head.headers.insert(CONTENT_LENGTH, body.content_length().into());
        }
        let request = self.0.request(head.method, head.uri.to_string()).headers(head.headers);
        let response = request.body(Body::wrap(body)).send().await.map_err(http_error)?;
        Ok(Response::from(response).map(|body| HttpResponseBody::new(body.map_err(http_error))))
    }
}

fn http_error(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Unknown };
    HttpError::new(kind, error.without_url())
}

/// The HTTP/2 library panics on a size outside the protocol's range.
fn parse_frame_size(text: &str) -> Option<u32> {
    text.parse().ok().filter(|size| (1 << 14..1 << 24).contains(size))
}

/// Parses client options, which `object_store` keeps as text. Request timeouts are left to `retry`, since a fixed
/// one would always end a large pack on a slow link.
struct Options<'a>(&'a ClientOptions);

impl Options<'_> {
    fn builder(&self, cas: &[Certificate]) -> Result<ClientBuilder, BoxError> {
        let mut builder = Client::builder()
            .redirect(Policy::none())
            .user_agent(self.text(Key::UserAgent).as_deref().unwrap_or(DEFAULT_USER_AGENT))
            .https_only(!self.flag(Key::AllowHttp)?)
            .tls_built_in_root_certs(!self.flag(Key::NoSystemCertificates)?)
            .danger_accept_invalid_certs(self.flag(Key::AllowInvalidCertificates)?)
            .http2_keep_alive_interval(self.duration(Key::Http2KeepAliveInterval)?)
            .http2_keep_alive_while_idle(self.flag(Key::Http2KeepAliveWhileIdle)?)
            .http2_max_frame_size(self.parse(Key::Http2MaxFrameSize, parse_frame_size)?);
        builder = cas.iter().cloned().fold(builder, ClientBuilder::add_root_certificate);
        if let Some(url) = self.text(Key::ProxyUrl) {
            let excluded =
                self.text(Key::ProxyExcludes).and_then(|list| NoProxy::from_string(&list));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
            if let Some(pem) = self.text(Key::ProxyCaCertificate) {
                builder = builder.add_root_certificate(Certificate::from_pem(pem.as_bytes())?);
            }
        }
        if let Some(timeout) = self.duration(Key::ConnectTimeout)? {
            builder = builder.connect_timeout(timeout);
        }
        if let Some(timeout) = self.duration(Key::PoolIdleTimeout)? {
            builder = builder.pool_idle_timeout(timeout);
        }
        if let Some(timeout) = self.duration(Key::Http2KeepAliveTimeout)? {
            builder = builder.http2_keep_alive_timeout(timeout);
        }
        if let Some(max) = self.parse(Key::PoolMaxIdlePerHost, |text| text.parse().ok())? {
            builder = builder.pool_max_idle_per_host(max);
        }
        if self.flag(Key::Http1Only)? {
            builder = builder.http1_only();
        }
        if self.flag(Key::Http2Only)? {
            builder = builder.http2_prior_knowledge();
        }
        if self.flag(Key::RandomizeAddresses)? {
            builder = builder.dns_resolver(Arc::new(ShufflingResolver));
        }
        Ok(builder)
    }

    fn text(&self, key: Key) -> Option<String> {
        self.0.get_config_value(&key)
    }

    fn flag(&self, key: Key) -> Result<bool, BoxError> {
        let flag = self.parse(key, |text| match &*text.to_ascii_lowercase() {
            "1" | "true" | "on" | "yes" | "y" => Some(true),
            "0" | "false" | "off" | "no" | "n" => Some(false),
            _ => None,
        });
        Ok(flag?.unwrap_or_default())
    }

    fn duration(&self, key: Key) -> Result<Option<Duration>, BoxError> {
        self.parse(key, |text| humantime::parse_duration(text).ok())
    }

    fn parse<T>(&self, key: Key, parse: fn(&str) -> Option<T>) -> Result<Option<T>, BoxError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        let invalid = || format!("AWS_{} can't be {text:?}", key.as_ref().to_uppercase());
        Ok(Some(parse(&text).ok_or_else(invalid)?))
    }
}

/// Spreads connections over all of a store's addresses.
struct ShufflingResolver;

impl Resolve for ShufflingResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses: Vec<SocketAddr> =
                tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            addresses.shuffle(&mut SmallRng::from_os_rng());
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transport(key: Key, value: &str) -> Result<Transport, BoxError> {
        Transport::new(&ClientOptions::new().with_config(key, value), &[])
    }

    #[test]
    fn options_are_parsed_and_invalid_ones_are_named() {
        for (key, valid) in [
            (Key::AllowInvalidCertificates, "YES"),
            (Key::NoSystemCertificates, "1"),
            (Key::Http1Only, "off"),
            (Key::Http2Only, "true"),
            (Key::Http2KeepAliveInterval, "10 seconds"),
            (Key::Http2KeepAliveTimeout, "5s"),
            (Key::Http2KeepAliveWhileIdle, "y"),
            (Key::Http2MaxFrameSize, "16384"),
            (Key::PoolIdleTimeout, "2min"),
            (Key::PoolMaxIdlePerHost, "4"),
            (Key::RandomizeAddresses, "n"),
        ] {
            assert!(transport(key, valid).is_ok(), "{key:?}");
            let error = transport(key, "maybe").expect_err("an invalid value").to_string();
            let name = error.split(' ').next().expect("a variable").to_lowercase();
            assert!(name.parse::<object_store::aws::AmazonS3ConfigKey>().is_ok(), "{error}");
            assert!(name.ends_with(key.as_ref()), "{error}");
        }
        assert!(transport(Key::Http2MaxFrameSize, "1").is_err());
    }
}
