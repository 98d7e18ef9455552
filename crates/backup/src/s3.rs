//! An S3-compatible store, over the HTTP client that the rest of the program uses.

use std::error::Error;
use std::sync::Arc;

use async_trait::async_trait;
use http_body_util::BodyExt;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector as TcpConnector;
use hyper_util::rt::TokioExecutor;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, ObjectStore};
use stator_client::Tls;
use stator_tool::failure::Failure;

/// The store with this bucket. Everything else is in the variables that other clients of S3 use.
pub(crate) fn open(bucket: &str) -> Result<Arc<dyn ObjectStore>, Failure> {
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    let is_set = |key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    // Otherwise the library would ask for credentials at an address that only machines of one cloud have.
    let finds_credentials = is_set(AmazonS3ConfigKey::AccessKeyId)
        || is_set(AmazonS3ConfigKey::MetadataEndpoint)
        || is_set(AmazonS3ConfigKey::WebIdentityTokenFile)
        || is_set(AmazonS3ConfigKey::ContainerCredentialsRelativeUri);
    if !finds_credentials {
        return Err(Failure::usage(format!("there are no credentials for s3://{bucket}")).try_next(
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_ENDPOINT_URL if the store is not Amazon's",
        ));
    }
    let endpoint = builder.get_config_value(&AmazonS3ConfigKey::Endpoint).unwrap_or_default();
    let builder = builder.with_allow_http(endpoint.starts_with("http://"));
    let store = builder.with_http_connector(Connector).build();
    let store = store.map_err(|error| Failure::usage(format!("s3://{bucket}: {error}")))?;
    Ok(Arc::new(store))
}

#[derive(Debug)]
struct Connector;

#[derive(Debug)]
struct Service(Client<HttpsConnector<TcpConnector>, HttpRequestBody>);

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connector = hyper_rustls::HttpsConnectorBuilder::new()
            .with_tls_config((*Tls::system().to_rustls()).clone())
            .https_or_http()
            .enable_http1()
            .build();
        Ok(HttpClient::new(Service(Client::builder(TokioExecutor::new()).build(connector))))
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let answer = self.0.request(request).await.map_err(|error| {
            let kind = if error.is_connect() {
                HttpErrorKind::Connect
            } else {
                HttpErrorKind::Interrupted
            };
            let cause = error.source().map(ToString::to_string);
            HttpError::new(kind, std::io::Error::other(cause.unwrap_or_else(|| error.to_string())))
        })?;
        let broken = |error| HttpError::new(HttpErrorKind::Interrupted, error);
        Ok(answer.map(|body| HttpResponseBody::new(body.map_err(broken))))
    }
}
