//! Connections to servers, plain or with TLS.

use std::io;

use http::uri::Authority;
use stator_client::Tls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

pub use tokio_rustls::rustls;

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type BoxedStream = Box<dyn Duplex>;

/// Connects to `host:port`.
pub async fn connect(address: &str, tls: Option<&Tls>) -> io::Result<BoxedStream> {
    let stream = TcpStream::connect(address).await?;
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let authority: Authority = address.parse().map_err(io::Error::other)?;
    let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(tls.to_rustls()).connect(name, stream).await?))
}
