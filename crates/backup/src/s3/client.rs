//! The HTTP client for `object_store`. It adds checksums, signs a request again after a redirect or with new credentials,
//! and keeps the details of error responses.

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt;
use http::header::LOCATION;
use http::{HeaderValue, Method, Uri};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::aws::AwsAuthorizer;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, CredentialProvider};
use reqwest::Certificate;
use url::Url;

use super::credentials::Credentials;
use super::environment::parse_url;
use super::error::ErrorResponse;
use super::transport::Transport;

const MAX_REDIRECTS: usize = 5;
const MAX_ERROR_BYTES: usize = 64 << 10;

/// Creates HTTP clients.
#[derive(Debug)]
pub(super) struct Connector {
    /// CAs to trust beside the system's.
    pub(super) cas: Vec<Certificate>,
    /// Without a signer, redirects aren't followed.
    pub(super) signer: Option<Signer>,
}

/// Signs a request again, since the signature covers its URL and its token.
#[derive(Clone, Debug)]
pub(super) struct Signer {
    pub(super) credentials: Arc<Credentials>,
    pub(super) region: String,
}

#[derive(Debug)]
struct Service {
    transport: Transport,
    signer: Option<Signer>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let transport = Transport::new(options, &self.cas)
            .map_err(|source| object_store::Error::Generic { store: "S3", source })?;
        Ok(HttpClient::new(Service { transport, signer: self.signer.clone() }))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if self.signer.is_some() && request.method() == Method::PUT {
            add_checksum(&mut request).await?;
        }
        let mut redirects = 0;
        let mut has_renewed = false;
        loop {
            let response = self.transport.send(request.clone()).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            let next = redirect_target(request.uri(), &response);
            let error = read_error(response).await;
            match (&self.signer, next) {
                (Some(_), Some(next)) if redirects < MAX_REDIRECTS => {
                    *request.uri_mut() = next;
                    redirects += 1;
                }
                (Some(signer), None) if error.is_expired_token() && !has_renewed => {
                    signer.credentials.expire().await;
                    has_renewed = true;
                }
                _ => return Err(HttpError::new(HttpErrorKind::Unknown, error)),
            }
            if let Some(signer) = &self.signer {
                let result = signer.sign(&mut request).await;
                result.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            }
        }
    }
}

/// A bucket with Object Lock takes no upload without one. Unlike the `x-amz-checksum-` headers, every store knows this.
async fn add_checksum(request: &mut HttpRequest) -> Result<(), HttpError> {
    let body = request.body().clone().collect().await?.to_bytes();
    let digest = HeaderValue::try_from(STANDARD.encode(Md5::digest(body)));
    request.headers_mut().insert("content-md5", digest.expect("base64 is a header's value"));
    Ok(())
}

/// The redirect target of a response, unless it downgrades from TLS to plain HTTP.
fn redirect_target(from: &Uri, response: &HttpResponse) -> Option<Uri> {
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    let from = Url::parse(&from.to_string()).ok()?;
    let to = parse_url(from.join(location).ok()?.as_str())?;
    let is_safe = to.scheme() == "https" || from.scheme() == "http";
    let is_redirect = matches!(response.status().as_u16(), 301 | 302 | 307 | 308);
    to.as_str().parse().ok().filter(|_| is_redirect && is_safe)
}

async fn read_error(response: HttpResponse) -> ErrorResponse {
    let (head, body) = response.into_parts();
    let (mut chunks, mut bytes) = (body.bytes_stream(), Vec::new());
    while bytes.len() < MAX_ERROR_BYTES
        && let Some(Ok(chunk)) = chunks.next().await
    {
        bytes.extend(chunk);
    }
    let region = head.headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
    ErrorResponse::new(head.status.as_u16(), region, &String::from_utf8_lossy(&bytes))
}

impl Signer {
    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let credential = self.credentials.get_credential().await?;
        // The SHA-256 of the body, if the body is signed. `blake3::Hash` is only used as a 32-byte hex
        // decoder.
        let digest = request.headers().get("x-amz-content-sha256");
        let digest = digest.and_then(|hex| blake3::Hash::from_hex(hex.as_bytes()).ok());
        request.headers_mut().remove("x-amz-security-token");
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(digest.is_some())
            .try_authorize(request, digest.as_ref().map(|digest| &digest.as_bytes()[..]))
    }
}
