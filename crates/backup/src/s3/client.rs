//! Wraps `object_store`'s HTTP client, which would otherwise drop the signature on redirects and hide the
//! details of error responses.

use async_trait::async_trait;
use futures_util::StreamExt;
use http::header::{CONTENT_LENGTH, LOCATION};
use http::{Method, Uri};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, PutPayload};
use url::Url;

use super::environment::parse_url;
use super::error::ErrorResponse;

const MAX_REDIRECTS: usize = 5;
const MAX_ERROR_BYTES: usize = 64 << 10;

/// Creates HTTP clients. They follow redirects only if there is a signer.
#[derive(Debug)]
pub(super) struct Connector(pub(super) Option<Signer>);

/// Re-signs a redirected request, since the signature covers the URL.
#[derive(Clone, Debug)]
pub(super) struct Signer {
    pub(super) credentials: AwsCredentialProvider,
    pub(super) region: String,
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    signer: Option<Signer>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connect = |options: &ClientOptions| ReqwestConnector::default().connect(options);
        // Retry without system CAs, because `object_store` fails on a machine that has none, even for plain
        // HTTP.
        let client = connect(options)
            .or_else(|_| connect(&options.clone().with_no_system_certificates(true)))?;
        Ok(HttpClient::new(Service { client, signer: self.0.clone() }))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut request, mut redirects) = (with_streaming_body(request), 0);
        loop {
            let response = self.client.execute(request.clone()).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            let next =
                redirect_target(request.uri(), &response).filter(|_| redirects < MAX_REDIRECTS);
            let Some((next, signer)) = next.zip(self.signer.as_ref()) else {
                return Err(HttpError::new(HttpErrorKind::Unknown, read_error(response).await));
            };
            *request.uri_mut() = next;
            let result = signer.sign(&mut request).await;
            result.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            redirects += 1;
        }
    }
}

/// Converts the body to a stream, which stops the inner client from following redirects itself.
fn with_streaming_body(mut request: HttpRequest) -> HttpRequest {
    let Some(bytes) = request.body().as_bytes().cloned() else { return request };
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        request.headers_mut().insert(CONTENT_LENGTH, bytes.len().into());
    }
    request.map(|_| PutPayload::from(bytes).into())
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
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(digest.is_some())
            .try_authorize(request, digest.as_ref().map(|digest| &digest.as_bytes()[..]))
    }
}
