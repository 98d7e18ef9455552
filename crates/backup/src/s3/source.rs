//! Selects the credential source, without any I/O.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use stator_tool::failure::Failure;
use url::{Host, Url};

use super::environment::{Environment, Setting};

const INSTANCE_METADATA: &str = "http://169.254.169.254";
const ECS_AGENT: Ipv4Addr = Ipv4Addr::new(169, 254, 170, 2);
const EKS_AGENT: Ipv4Addr = Ipv4Addr::new(169, 254, 170, 23);
const EKS_AGENT_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23);

#[derive(PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(super) enum Source {
    Keys {
        id: String,
        secret: String,
        token: Option<String>,
    },
    WebIdentity {
        sts: Url,
        role: String,
        session: String,
        token_file: PathBuf,
    },
    /// The ECS or EKS Pod Identity agent.
    Container {
        url: Url,
        token: Option<ContainerToken>,
    },
    /// The role of an EC2 instance.
    Instance {
        endpoint: Url,
        allows_v1: bool,
    },
}

#[derive(PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(super) enum ContainerToken {
    File(PathBuf),
    Text(String),
}

type SourceResult = Result<Option<Source>, Failure>;

impl Source {
    /// Returns the first configured source, in the order that AWS clients use. An incomplete source is an
    /// error, so that another identity isn't used by mistake.
    pub(super) fn choose(environment: &Environment, region: &str) -> Result<Self, Failure> {
        let sources: [&dyn Fn() -> SourceResult; 7] = [
            &|| {
                let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
                keys(environment, names, &["AWS_SESSION_TOKEN", "AWS_TOKEN"])
            },
            &|| {
                let names =
                    ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN", "AWS_ROLE_SESSION_NAME"];
                web_identity(environment, names, region)
            },
            &|| {
                let names = ["web_identity_token_file", "role_arn", "role_session_name"];
                web_identity(environment, names, region)
            },
            &|| {
                reject_unsupported(
                    environment,
                    &["role_arn", "sso_session", "sso_start_url", "login_session"],
                )
            },
            &|| {
                let names = ["aws_access_key_id", "aws_secret_access_key"];
                let source =
                    keys(environment, names, &["aws_session_token", "aws_security_token"])?;
                if source.is_some() {
                    Ok(source)
                } else {
                    reject_unsupported(environment, &["credential_process"])
                }
            },
            &|| container(environment),
            &|| instance(environment),
        ];
        sources.iter().find_map(|source| source().transpose()).unwrap_or_else(|| {
            Err(Failure::usage("there are no credentials for S3").with_advice(
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, and AWS_ENDPOINT_URL if the \
                 store is not Amazon's. For the role of an EC2 instance, set AWS_EC2_METADATA_DISABLED=false",
            ))
        })
    }
}

fn incomplete_error(setting: &Setting, missing: &str) -> Failure {
    Failure::usage(format!("{} is set, but {missing} is not", setting.name))
        .with_advice("set both, or neither")
}

fn keys(environment: &Environment, [id, secret]: [&str; 2], token: &[&str]) -> SourceResult {
    match (environment.get(&[id]), environment.get(&[secret])) {
        (None, None) => Ok(None),
        (Some(setting), None) => Err(incomplete_error(&setting, secret)),
        (None, Some(setting)) => Err(incomplete_error(&setting, id)),
        (Some(id), Some(secret)) => {
            let token = environment.get(token).map(Setting::printable).transpose()?;
            Ok(Some(Source::Keys { id: id.printable()?, secret: secret.value, token }))
        }
    }
}

fn web_identity(
    environment: &Environment,
    [file, role, session]: [&str; 3],
    region: &str,
) -> SourceResult {
    let Some(file) = environment.get(&[file]) else { return Ok(None) };
    let role = environment.get(&[role]).ok_or_else(|| incomplete_error(&file, role))?.value;
    let session = environment.get(&[session]).map_or("stator".to_owned(), |name| name.value);
    let sts = environment.get(&["AWS_ENDPOINT_URL_STS", "sts.endpoint_url"]).unwrap_or(Setting {
        name: "the region".to_owned(),
        value: format!("https://sts.{region}.amazonaws.com"),
    });
    let sts = secure_url(&sts)?;
    Ok(Some(Source::WebIdentity { sts, role, session, token_file: file.value.into() }))
}

fn reject_unsupported(environment: &Environment, unsupported: &[&str]) -> SourceResult {
    let Some(setting) = environment.get(unsupported) else { return Ok(None) };
    Err(Failure::usage(format!("{} is not supported", setting.name)).with_advice(format!(
        "put its keys into variables: eval \"$(aws configure export-credentials --profile {} --format env)\"",
        environment.profile_name
    )))
}

fn container(environment: &Environment) -> SourceResult {
    let url = match environment.get(&["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"]) {
        Some(path) if !path.value.starts_with('/') => return Err(path.invalid("begin it with /")),
        Some(Setting { name, value }) => {
            Some(Setting { name, value: format!("http://{ECS_AGENT}{value}") })
        }
        None => environment.get(&["AWS_CONTAINER_CREDENTIALS_FULL_URI"]),
    };
    let Some(url) = url else { return Ok(None) };
    let file = environment.get(&["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"]);
    let text = environment.get(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"]);
    let token = file.map(|file| ContainerToken::File(file.value.into()));
    let token = token.or(text.map(|text| ContainerToken::Text(text.value)));
    Ok(Some(Source::Container { url: secure_url(&url)?, token }))
}

/// The metadata service is opt-in, because outside EC2 its address could belong to anyone.
fn instance(environment: &Environment) -> SourceResult {
    let flag = |name| environment.get(&[name]).map(|setting| setting.flag()).transpose();
    let setting = environment.get(&["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"]);
    let endpoint = match (flag("AWS_EC2_METADATA_DISABLED")?, setting) {
        (Some(true), _) | (None, None) => return Ok(None),
        (_, Some(setting)) => setting.url()?,
        (Some(false), None) => Url::parse(INSTANCE_METADATA).expect("it is a URL"),
    };
    Ok(Some(Source::Instance { endpoint, allows_v1: flag("AWS_IMDSV1_FALLBACK")? == Some(true) }))
}

/// Parses a URL that is safe to send a token to: it must use TLS or be local.
fn secure_url(setting: &Setting) -> Result<Url, Failure> {
    let url = setting.url()?;
    let is_local = match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback() || [ECS_AGENT, EKS_AGENT].contains(&ip),
        Some(Host::Ipv6(ip)) => ip.is_loopback() || ip == EKS_AGENT_V6,
        Some(Host::Domain(name)) => name == "localhost",
        None => false,
    };
    if is_local || url.scheme() == "https" {
        return Ok(url);
    }
    Err(setting
        .invalid("credentials would cross the network unencrypted")
        .with_advice("use https://"))
}
