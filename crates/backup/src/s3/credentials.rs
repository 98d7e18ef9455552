//! Fetches temporary credentials, and renews them before they expire.
//!
//! Replaces the providers in `object_store`, which fall back to the instance metadata service and panic if a
//! token contains a newline.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use http::{Method, Request};
use object_store::aws::AwsCredential;
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientOptions, CredentialProvider};
use reqwest::Certificate;
use stator_client::credential_file;
use stator_tool::failure::Failure;
use tokio::sync::Mutex;
use url::{Url, form_urlencoded};

use super::client::Connector;
use super::config::invalid_option;
use super::environment::{Environment, is_printable};
use super::error::{RequestError, xml_element};
use super::source::{ContainerToken, Source};

/// Credentials are renewed this long before they expire.
const RENEWAL_MARGIN: Duration = Duration::from_mins(5);
/// The assumed lifetime of credentials with a missing or invalid expiry.
const DEFAULT_LIFETIME: Duration = Duration::from_mins(1);

pub(super) struct Credentials {
    source: Mutex<Source>,
    region: String,
    client: HttpClient,
    cached: Mutex<Option<Lease>>,
}

struct Lease {
    credential: Arc<AwsCredential>,
    renew_at: SystemTime,
}

impl Credentials {
    pub(super) fn new(
        source: Source,
        region: &str,
        options: &ClientOptions,
        cas: &[Certificate],
    ) -> Result<Self, Failure> {
        let mut options = options.clone().with_allow_http(true);
        if !matches!(&source, Source::WebIdentity { sts, .. } if sts.scheme() == "https") {
            // Local credentials must not pass through a proxy. `reqwest` ignores the proxy environment
            // variables only if a proxy is set explicitly, so set a dummy proxy that excludes every host.
            options =
                options.with_proxy_url("http://localhost").with_proxy_excludes("*,0.0.0.0/0,::/0");
        }
        let connector = Connector { cas: cas.to_vec(), signer: None };
        let client = connector.connect(&options).map_err(|error| invalid_option(&error))?;
        Ok(Self {
            source: source.into(),
            region: region.to_owned(),
            client,
            cached: Mutex::default(),
        })
    }

    /// Drops credentials that the store no longer accepts. An agent may have rewritten the profile meanwhile.
    pub(super) async fn expire(&self) {
        let current =
            Environment::from_process().and_then(|found| Source::choose(&found, &self.region));
        if let Ok(keys @ Source::Keys { .. }) = current {
            *self.source.lock().await = keys;
        }
        *self.cached.lock().await = None;
    }

    async fn fetch(&self) -> Result<Lease, RequestError> {
        let source = self.source.lock().await;
        let (name, url, lease) = match &*source {
            Source::Keys { id, secret, token } => {
                let (key_id, secret_key, token) = (id.clone(), secret.clone(), token.clone());
                let credential = Arc::new(AwsCredential { key_id, secret_key, token });
                return Ok(Lease { credential, renew_at: SystemTime::now() + DEFAULT_LIFETIME });
            }
            Source::WebIdentity { sts, role, session, token_file } => {
                ("the web identity", sts, self.assume_role(sts, [role, session], token_file).await)
            }
            Source::Container { url, token } => {
                ("the container's agent", url, self.fetch_from_agent(url, token.as_ref()).await)
            }
            Source::Instance { endpoint, allows_v1 } => (
                "the instance metadata",
                endpoint,
                self.fetch_from_instance(endpoint, *allows_v1).await,
            ),
        };
        let source = format!("{name} at {}", url.origin().ascii_serialization());
        lease.map_err(|error| RequestError::Credentials(source, Box::new(error)))
    }

    async fn assume_role(
        &self,
        sts: &Url,
        [role, session]: [&str; 2],
        token_file: &Path,
    ) -> Result<Lease, RequestError> {
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("Action", "AssumeRoleWithWebIdentity")
            .append_pair("Version", "2011-06-15")
            .append_pair("RoleArn", role)
            .append_pair("RoleSessionName", session)
            .append_pair("WebIdentityToken", &read_token(token_file)?)
            .finish();
        let header = Some(("content-type", "application/x-www-form-urlencoded"));
        let xml = self.send(Method::POST, sts, header, form).await?;
        Lease::parse("SessionToken", |name| xml_element(&xml, name))
    }

    async fn fetch_from_agent(
        &self,
        url: &Url,
        token: Option<&ContainerToken>,
    ) -> Result<Lease, RequestError> {
        let token = match token {
            Some(ContainerToken::File(file)) => Some(read_token(file)?),
            Some(ContainerToken::Text(text)) => Some(text.clone()),
            None => None,
        };
        let header = token.as_deref().map(|token| ("authorization", token));
        Lease::from_json(&self.send(Method::GET, url, header, String::new()).await?)
    }

    async fn fetch_from_instance(
        &self,
        endpoint: &Url,
        allows_v1: bool,
    ) -> Result<Lease, RequestError> {
        let url = |path: &str| {
            let mut url = endpoint.clone();
            url.set_path(&format!("{}/latest/{path}", endpoint.path().trim_end_matches('/')));
            url
        };
        let lifetime = Some(("x-aws-ec2-metadata-token-ttl-seconds", "600"));
        let token = match self.send(Method::PUT, &url("api/token"), lifetime, String::new()).await {
            Err(RequestError::Response(response)) if allows_v1 && response.status == 403 => None,
            token => Some(token?),
        };
        let header = token.as_deref().map(|token| ("x-aws-ec2-metadata-token", token.trim()));
        let roles = "meta-data/iam/security-credentials";
        let role =
            self.send(Method::GET, &url(&format!("{roles}/")), header, String::new()).await?;
        let url = url(&format!("{roles}/{}", role.trim()));
        Lease::from_json(&self.send(Method::GET, &url, header, String::new()).await?)
    }

    async fn send(
        &self,
        method: Method,
        url: &Url,
        header: Option<(&str, &str)>,
        body: String,
    ) -> Result<String, RequestError> {
        let request = Request::builder().method(method).uri(url.as_str());
        let request =
            header.into_iter().fold(request, |request, (name, value)| request.header(name, value));
        let request = request.body(body.into());
        let request = request.map_err(|error| {
            RequestError::Other(format!("its token or role is invalid: {error}"))
        })?;
        let body = async { self.client.execute(request).await?.into_body().bytes().await };
        let body = body.await.map_err(|error| RequestError::classify(&error))?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}

/// Reads a token file. Called on every renewal, since Kubernetes rotates the file.
fn read_token(file: &Path) -> Result<String, RequestError> {
    let token = credential_file::read(file)
        .and_then(|text| Ok(credential_file::first_line(&text)?.trim().to_owned()));
    token.map_err(|error| RequestError::Other(format!("{} can't be read: {error}", file.display())))
}

impl Lease {
    fn from_json(text: &str) -> Result<Self, RequestError> {
        let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
        Self::parse("Token", |name| Some(json.get(name)?.as_str()?.to_owned()))
    }

    /// Parses a credentials response, whose session token is in the field `token_field`.
    fn parse(
        token_field: &str,
        field: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, RequestError> {
        let field = |name| field(name).filter(|value| !value.is_empty() && is_printable(value));
        let Some((key_id, secret_key)) = field("AccessKeyId").zip(field("SecretAccessKey")) else {
            return Err(RequestError::Other("its response has no keys".to_owned()));
        };
        let expiry = field("Expiration").and_then(|text| humantime::parse_rfc3339_weak(&text).ok());
        Ok(Self {
            credential: Arc::new(AwsCredential { key_id, secret_key, token: field(token_field) }),
            renew_at: expiry.map_or(SystemTime::now() + DEFAULT_LIFETIME, |at| at - RENEWAL_MARGIN),
        })
    }
}

#[async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().await;
        if let Some(lease) = cached.as_ref().filter(|lease| SystemTime::now() < lease.renew_at) {
            return Ok(Arc::clone(&lease.credential));
        }
        let wrap_error =
            |error| object_store::Error::Generic { store: "S3", source: Box::new(error) };
        let lease = self.fetch().await.map_err(wrap_error)?;
        Ok(Arc::clone(&cached.insert(lease).credential))
    }
}

/// Omits the secrets.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}
