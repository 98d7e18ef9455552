//! The store's location and client options, validated before they are passed to `object_store`.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path as Key;
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::Certificate;
use stator_client::{Tls, credential_file, human};
use stator_tool::failure::Failure;

use super::environment::{Environment, Setting, parse_url};
use super::error::causes;
use super::source::Source;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const DEFAULT_REGION: &str = "us-east-1";
/// S3's limit on the length of a key.
const MAX_LOCATION_BYTES: usize = 1024;
/// Proxy variables. The HTTP client reads all except `AWS_PROXY_URL` on its own.
const PROXY_VARIABLES: [&str; 7] = [
    "AWS_PROXY_URL",
    "HTTPS_PROXY",
    "https_proxy",
    "HTTP_PROXY",
    "http_proxy",
    "ALL_PROXY",
    "all_proxy",
];

/// An S3 location, written as `BUCKET/PREFIX`.
pub(crate) struct Location {
    bucket: String,
    pub(super) prefix: Key,
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
        // Ceph uses names of the form `tenant:bucket`.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
        if bucket.is_empty() {
            return Err("the name of the bucket is missing".to_owned());
        }
        if !bucket.chars().all(is_allowed) || bucket.starts_with('.') {
            return Err(
                "the name of a bucket has only letters, digits, dots and hyphens".to_owned()
            );
        }
        if text.len() > MAX_LOCATION_BYTES {
            return Err(format!("it has more than {MAX_LOCATION_BYTES} bytes"));
        }
        let prefix = Key::parse(prefix).map_err(|error| error.to_string())?;
        Ok(Self { bucket: bucket.to_owned(), prefix })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

pub(super) struct Config {
    /// The client builder, still without credentials and client options.
    pub(super) builder: AmazonS3Builder,
    pub(super) options: ClientOptions,
    /// CAs to trust beside the system's.
    pub(super) cas: Vec<Certificate>,
    pub(super) source: Source,
    pub(super) region: String,
    /// How long to wait for data from the store.
    pub(super) timeout: Duration,
    pub(super) has_proxy: bool,
}

impl Config {
    pub(super) fn new(
        environment: &Environment,
        location: &Location,
        ca_file: Option<&Path>,
    ) -> Result<Self, Failure> {
        let (mut builder, mut options) = library_options(environment)?;
        let region = environment.get(&["AWS_REGION", "AWS_DEFAULT_REGION", "region"]);
        let region = region.map_or(Ok(DEFAULT_REGION.to_owned()), parse_region)?;
        builder = builder.with_bucket_name(&location.bucket).with_region(&region);
        let endpoint = environment.get(&[
            "AWS_ENDPOINT_URL_S3",
            "AWS_ENDPOINT_URL",
            "AWS_ENDPOINT",
            "s3.endpoint_url",
            "endpoint_url",
        ]);
        if let Some(endpoint) = endpoint {
            let url = endpoint.url()?;
            if url.query().is_some() {
                return Err(endpoint.invalid("it has a query"));
            }
            options = options.with_allow_http(url.scheme() == "http");
            let url = url.as_str().trim_end_matches('/');
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, url);
        } else {
            options = options.with_allow_http(false);
            let host = format!("{}.s3.{region}.amazonaws.com", location.bucket);
            if parse_url(&format!("https://{host}")).is_none() {
                return Err(Failure::usage(format!("Amazon S3 can't have the address {host}"))
                    .with_advice("check the bucket and AWS_REGION, or set AWS_ENDPOINT_URL"));
            }
        }
        let bundle = environment.get(&["AWS_CA_BUNDLE", "ca_bundle"]);
        let flag = ca_file
            .map(|file| Setting { name: "--cacert".to_owned(), value: file.display().to_string() });
        let mut cas = Vec::new();
        for file in bundle.into_iter().chain(flag) {
            cas.extend(load_certificates(&file)?);
        }
        if let Some(excluded) =
            environment.variable(&["AWS_PROXY_EXCLUDES", "NO_PROXY", "no_proxy"])
        {
            options = options.with_proxy_excludes(excluded.value);
        }
        let duration = |names: &[&str]| environment.get(names).map(parse_duration).transpose();
        if let Some(timeout) = duration(&["AWS_CONNECT_TIMEOUT"])? {
            options = options.with_connect_timeout(timeout);
        }
        Ok(Self {
            builder,
            options,
            cas,
            source: Source::choose(environment, &region)?,
            region,
            timeout: duration(&["AWS_TIMEOUT", "AWS_READ_TIMEOUT"])?.unwrap_or(DEFAULT_TIMEOUT),
            has_proxy: environment.variable(&PROXY_VARIABLES).is_some(),
        })
    }
}

/// Applies the environment variables that `object_store` supports, such as
/// `AWS_VIRTUAL_HOSTED_STYLE_REQUEST`.
fn library_options(environment: &Environment) -> Result<(AmazonS3Builder, ClientOptions), Failure> {
    // Not every store supports bulk deletes, and files are deleted one at a time anyway.
    let mut builder = AmazonS3Builder::new().with_disable_bulk_delete(true);
    let mut options = ClientOptions::new();
    for (name, value) in environment.variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        let setting = Setting { name: name.clone(), value: value.clone() };
        match name.to_lowercase().parse() {
            Ok(AmazonS3ConfigKey::Client(key @ ClientConfigKey::ProxyCaCertificate)) => {
                options = options.with_config(key, value);
            }
            Ok(AmazonS3ConfigKey::Client(key)) => {
                options = options.with_config(key, setting.printable()?);
            }
            Ok(key) => builder = builder.with_config(key, value),
            Err(_) => {}
        }
    }
    Ok((builder, options))
}

/// The error for an environment variable that the client rejected.
pub(super) fn invalid_option(error: &object_store::Error) -> Failure {
    let cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
    Failure::usage(format!("an option of the S3 client is invalid: {cause}"))
        .with_advice("check the variables that begin with AWS_, such as AWS_PROXY_URL")
}

fn parse_region(region: Setting) -> Result<String, Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
    if region.value.chars().all(is_allowed) {
        return Ok(region.value);
    }
    Err(region.invalid("write a name such as eu-west-1"))
}

fn parse_duration(setting: Setting) -> Result<Duration, Failure> {
    match human::duration(&setting.value, Duration::from_secs) {
        Some(duration) if !duration.is_zero() => Ok(duration),
        _ => Err(setting.invalid("write a time above zero, such as 30s or 2min")),
    }
}

fn load_certificates(file: &Setting) -> Result<Vec<Certificate>, Failure> {
    let invalid = |reason: &dyn fmt::Display| {
        Failure::usage(format!("{} ({}) can't be used: {reason}", file.value, file.name))
            .with_advice("name a file with the certificate of the store's CA, in PEM format")
    };
    let pem = credential_file::read_pem(&file.value).map_err(|error| invalid(&error))?;
    // Validate the PEM first, since `reqwest` accepts a file without any certificates.
    Tls::of_authorities(pem.as_bytes()).map_err(|error| invalid(&error))?;
    Certificate::from_pem_bundle(pem.as_bytes()).map_err(|error| invalid(&error))
}

#[cfg(test)]
mod tests;
