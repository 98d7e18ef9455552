//! S3 request errors: their cause, whether they are retryable, and advice for the user.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use object_store::client::{HttpError, HttpErrorKind};

/// Text from the server is truncated to this length, so that it doesn't bury the rest of the message.
const MAX_TEXT_CHARS: usize = 300;

/// A response with a non-success status.
#[derive(Clone, Debug, Default)]
pub(super) struct ErrorResponse {
    pub(super) status: u16,
    /// The S3 error code, such as `SlowDown`. Empty if the response has no body or didn't come from an S3
    /// store.
    pub(super) code: String,
    message: String,
    /// The bucket's region, if the store reports it.
    region: Option<String>,
}

impl ErrorResponse {
    pub(super) fn new(status: u16, region: Option<&str>, body: &str) -> Self {
        let [code, message, body_region] =
            ["Code", "Message", "Region"].map(|tag| xml_element(body, tag));
        let text = message.or_else(|| (!body.contains('<')).then(|| body.to_owned()));
        Self {
            status,
            code: one_line(&code.unwrap_or_default()),
            message: one_line(&text.unwrap_or_default()),
            region: body_region.as_deref().or(region).map(one_line),
        }
    }

    pub(super) fn is_expired_token(&self) -> bool {
        matches!(
            &*self.code,
            "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired" | "InvalidTokenId"
        )
    }

    fn advice(&self) -> Option<String> {
        let advice = match (self.status, &*self.code) {
            (301, _)
            | (
                _,
                "AuthorizationHeaderMalformed"
                | "IllegalLocationConstraintException"
                | "InvalidRegion",
            ) => {
                let region = self.region.as_deref().unwrap_or("the region of the bucket");
                return Some(format!("set AWS_REGION to {region}"));
            }
            _ if self.is_expired_token() => {
                "renew the temporary credentials, including AWS_SESSION_TOKEN"
            }
            (_, "RequestTimeTooSkewed") => "set the clock of this machine",
            (_, "InvalidObjectState") => {
                "the file is archived: restore it in the store, and keep backups in a storage class \
                 that can be read at once"
            }
            (_, "NoSuchBucket") => "create the bucket, or check its name and AWS_ENDPOINT_URL",
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => {
                "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or the profile, and AWS_ENDPOINT_URL \
                 if the store is not Amazon's"
            }
            (407, _) => "put the user and password of the proxy into its URL",
            (401 | 403, _) => {
                "check the credentials, and their permissions: s3:ListBucket, s3:GetObject, \
                 s3:PutObject and s3:DeleteObject"
            }
            (429 | 500 | 503, code) if !code.is_empty() => {
                "run it again when the store has recovered"
            }
            (300..=399, _) => "set AWS_ENDPOINT_URL to the address that the store redirects to",
            (_, "") => "check that AWS_ENDPOINT_URL is the address of the store's S3 API",
            _ => return None,
        };
        Some(advice.to_owned())
    }
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let status = http::StatusCode::from_u16(self.status).ok();
        let reason = status.and_then(|status| status.canonical_reason()).unwrap_or_default();
        write!(f, "{} {}", self.status, if self.code.is_empty() { reason } else { &self.code })?;
        if self.message.is_empty() { Ok(()) } else { write!(f, ": {}", self.message) }
    }
}

impl Error for ErrorResponse {}

#[derive(Clone, Debug)]
pub(super) enum RequestError {
    Response(ErrorResponse),
    Timeout(Duration),
    /// The connection failed or was lost.
    Connection(String),
    Tls(String),
    /// Fetching credentials from the named source failed.
    Credentials(String, Box<Self>),
    /// `AWS_CONDITIONAL_PUT` is `disabled`.
    Disabled,
    Other(String),
}

impl RequestError {
    /// Classifies an `object_store` error by its chain of causes.
    pub(super) fn classify(error: &(dyn Error + 'static)) -> Self {
        if let Some(request_error) = causes(error).find_map(|cause| cause.downcast_ref::<Self>()) {
            return request_error.clone();
        }
        if let Some(response) =
            causes(error).find_map(|cause| cause.downcast_ref::<ErrorResponse>())
        {
            return Self::Response(response.clone());
        }
        let cause = one_line(&causes(error).last().unwrap_or(error).to_string());
        let kind = causes(error).find_map(|cause| cause.downcast_ref()).map(HttpError::kind);
        let is_tls = ["certificate", "corrupt message", "fatal alert", "peer is incompatible"]
            .iter()
            .any(|phrase| cause.contains(phrase));
        match kind {
            Some(HttpErrorKind::Connect) if is_tls => Self::Tls(cause),
            Some(_) => Self::Connection(cause),
            None => Self::Other(cause),
        }
    }

    fn response(&self) -> Option<(u16, &str)> {
        let Self::Response(response) = self else { return None };
        Some((response.status, &response.code))
    }

    pub(super) fn is_missing_key(&self) -> bool {
        matches!(self.response(), Some((404, code)) if code != "NoSuchBucket")
    }

    pub(super) fn is_precondition_failure(&self) -> bool {
        matches!(self.response(), Some((304 | 409 | 412, _))) && !self.is_transient()
    }

    pub(super) fn is_unsupported(&self) -> bool {
        matches!(self, Self::Disabled)
            || matches!(self.response(), Some((501, _) | (_, "NotImplemented")))
    }

    /// Whether the error came from an S3 store, which shows that the address is correct.
    pub(super) fn is_from_store(&self) -> bool {
        self.response().is_some_and(|(_, code)| !code.is_empty())
    }

    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Timeout(_) | Self::Connection(_) => true,
            Self::Credentials(_, cause) => cause.is_transient(),
            Self::Tls(_) | Self::Disabled | Self::Other(_) => false,
            Self::Response(ErrorResponse { status, code, .. }) => {
                matches!(status, 408 | 429 | 500 | 502..=504 | 520..=529)
                    || matches!(
                        &**code,
                        "RequestTimeout"
                            | "SlowDown"
                            | "Throttling"
                            | "IDPCommunicationError"
                            | "ConditionalRequestConflict"
                            | "OperationAborted"
                    )
            }
        }
    }

    pub(super) fn advice(&self, has_proxy: bool) -> Option<String> {
        let proxy =
            if has_proxy { ", and the proxy (HTTPS_PROXY and others, NO_PROXY)" } else { "" };
        Some(match self {
            Self::Response(response) if response.code.is_empty() => response.advice()? + proxy,
            Self::Response(response) => response.advice()?,
            Self::Timeout(_) => format!("raise AWS_TIMEOUT, or check the store{proxy}"),
            Self::Connection(_) => {
                format!("check AWS_ENDPOINT_URL, AWS_REGION and the store{proxy}")
            }
            Self::Tls(cause) => tls_advice(cause).to_owned(),
            Self::Credentials(_, cause) if matches!(**cause, Self::Tls(_)) => {
                cause.advice(false)?
            }
            Self::Credentials(..) => "check that source, and the role that it gives".to_owned(),
            Self::Disabled | Self::Other(_) => return None,
        })
    }
}

fn tls_advice(cause: &str) -> &'static str {
    if cause.contains("corrupt message") {
        "the store may not speak TLS: write http:// instead of https://"
    } else if cause.contains("CaUsedAsEndEntity") {
        "the store uses a CA's certificate as its own: give it one with basicConstraints=CA:FALSE"
    } else if cause.contains("not valid") || cause.contains("expired") {
        "check the names and dates in the store's certificate, and the clock of this machine"
    } else {
        "name the certificate of the store's CA in AWS_CA_BUNDLE or with --cacert"
    }
}

impl From<object_store::Error> for RequestError {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotImplemented { .. } => Self::Disabled,
            error => Self::classify(&error),
        }
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Response(response) => response.fmt(f),
            Self::Timeout(timeout) => {
                write!(f, "no response within {:.0} s", timeout.as_secs_f64().ceil())
            }
            Self::Connection(cause) => write!(f, "the connection has failed: {cause}"),
            Self::Tls(cause) => write!(f, "TLS has failed: {cause}"),
            Self::Credentials(source, cause) => write!(f, "no credentials from {source}: {cause}"),
            Self::Disabled => f.write_str("conditional writes are disabled"),
            Self::Other(cause) => f.write_str(cause),
        }
    }
}

impl Error for RequestError {}

/// Iterates over an error and its sources.
pub(super) fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// Extracts the text of the first `name` element. Handles only the flat XML that S3 and STS return.
pub(super) fn xml_element(xml: &str, name: &str) -> Option<String> {
    const ENTITIES: [(&str, &str); 7] = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&apos;", "'"),
        ("&#39;", "'"),
        ("&amp;", "&"),
    ];
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let text = rest.split_once('<')?.0.trim().to_owned();
    Some(
        ENTITIES.iter().fold(text, |text, (entity, replacement)| text.replace(entity, replacement)),
    )
}

fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    words.join(" ").chars().take(MAX_TEXT_CHARS).collect()
}
