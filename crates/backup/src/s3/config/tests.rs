//! These tests create no client, so they can't send requests.

use std::io::ErrorKind;

use super::*;
use crate::s3::source::ContainerToken;

const KEYS: &str = "AWS_ACCESS_KEY_ID=id,AWS_SECRET_ACCESS_KEY=secret";

/// Builds a config from variables (`NAME=VALUE,...`) and the contents of `~/.aws/config` and
/// `~/.aws/credentials`.
fn config(variables: &str, [config, credentials]: [&str; 2]) -> Result<Config, Failure> {
    let variables = variables.split(',').filter_map(|pair| pair.split_once('='));
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let read = |path: &Path| match path.to_str() {
        Some("/home/.aws/config") => Ok(config.to_owned()),
        Some("/home/.aws/credentials") => Ok(credentials.to_owned()),
        _ => Err(ErrorKind::NotFound.into()),
    };
    let environment = Environment::new(variables, Some(Path::new("/home")), read)?;
    Config::new(&environment, &"bucket/shop".parse().expect("valid"), None)
}

fn source(variables: &str) -> Source {
    config(variables, ["", ""]).map(|config| config.source).expect("valid")
}

fn config_error(variables: &str, files: [&str; 2]) -> String {
    config(variables, files).map(|config| config.source).expect_err(variables).to_string()
}

fn keys(id: &str, secret: &str) -> Source {
    Source::Keys { id: id.to_owned(), secret: secret.to_owned(), token: None }
}

#[test]
fn instance_metadata_requires_opt_in() {
    let others = [
        "AWS_ACCESS_KEY_ID=",
        "AWS_SECRET_ACCESS_KEY=secret",
        "AWS_WEB_IDENTITY_TOKEN_FILE=/token",
        "AWS_ROLE_ARN=role",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1:1/",
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=/token",
        "AWS_IMDSV1_FALLBACK=true",
        "AWS_METADATA_ENDPOINT= ",
        "AWS_EC2_METADATA_DISABLED=true",
        "AWS_PROFILE=default",
    ];
    for mask in 0..1 << others.len() {
        let subset = (0..others.len()).filter(|i| mask >> i & 1 == 1).map(|i| others[i]);
        let variables = subset.collect::<Vec<_>>().join(",");
        let source = config(&variables, ["", ""]).map(|config| config.source);
        assert!(!matches!(source, Ok(Source::Instance { .. })), "{variables}");
    }
    for (variables, address) in [
        ("AWS_EC2_METADATA_DISABLED=false", "http://169.254.169.254"),
        ("AWS_METADATA_ENDPOINT=http://127.0.0.1:1", "http://127.0.0.1:1"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT=http://[::1]", "http://[::1]"),
    ] {
        let endpoint = address.parse().expect("valid");
        assert_eq!(source(variables), Source::Instance { endpoint, allows_v1: false });
        let incomplete = format!("{variables},AWS_WEB_IDENTITY_TOKEN_FILE=/token");
        assert!(config_error(&incomplete, ["", ""]).contains("AWS_ROLE_ARN is not"));
        let disabled = format!("{variables},AWS_EC2_METADATA_DISABLED=True");
        assert!(config_error(&disabled, ["", ""]).contains("no credentials"));
    }
}

#[test]
fn container_source_uses_agent_address() {
    let url = |text: &str| text.parse().expect("valid");
    assert_eq!(
        source("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/v2/x"),
        Source::Container { url: url("http://169.254.170.2/v2/x"), token: None }
    );
    let eks = "AWS_CONTAINER_CREDENTIALS_FULL_URI=http://169.254.170.23/v1,AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=/t";
    let token = Some(ContainerToken::File("/t".into()));
    assert_eq!(source(eks), Source::Container { url: url("http://169.254.170.23/v1"), token });
}

#[test]
fn precedence_is_variables_then_credentials_file_then_config_file() {
    let files = [
        "[default]\nregion = r1\nx = a\n  b\n\n[profile work] # ours\nREGION=r2 ; near\nservices = own\n\
         aws_access_key_id = old\nendpoint_url = http://all\n\
         [services own]\nsts =\n  endpoint_url = http://sts\ns3 =\n  endpoint_url = http://own:9000/\n",
        "; keys\n[default]\n  aws_access_key_id = a\n  aws_secret_access_key = b#=\n\
         [ work ]\naws_access_key_id: c\naws_secret_access_key = \"d\"\n",
    ];
    let overrides =
        format!("AWS_PROFILE=work,{KEYS}\r\n,AWS_DEFAULT_REGION=r3,AWS_ENDPOINT_URL=http://any");
    let specific = "AWS_ENDPOINT_URL=http://any,AWS_ENDPOINT_URL_S3=https://s3,AWS_REGION=r4";
    for (variables, source, region, endpoint) in [
        ("", keys("a", "b#="), "r1", None),
        ("AWS_PROFILE=work", keys("c", "d"), "r2", Some("http://own:9000")),
        (&overrides, keys("id", "secret"), "r3", Some("http://any")),
        (specific, keys("a", "b#="), "r4", Some("https://s3")),
    ] {
        let config = config(variables, files).expect("valid");
        let actual = config.builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
        assert_eq!((config.source, &*config.region, actual.as_deref()), (source, region, endpoint));
    }
}

#[test]
fn errors_name_setting_without_leaking_secrets() {
    for variable in [
        "AWS_ENDPOINT_URL=127.0.0.1:9000",
        "AWS_ENDPOINT_URL=localhost:9000",
        "AWS_ENDPOINT_URL_S3=http://a b",
        "AWS_ENDPOINT_URL=http://a{b}",
        "AWS_ENDPOINT_URL=http://user:hidden@host",
        "AWS_ENDPOINT_URL=http://host?x",
        "AWS_ACCESS_KEY_ID=hidden\nhidden",
        "AWS_SESSION_TOKEN=hiddén",
        "AWS_REGION=US East",
        "AWS_TIMEOUT=soon",
        "AWS_CONNECT_TIMEOUT=0",
        "AWS_DEFAULT_CONTENT_TYPE=a\nb",
    ] {
        let message = config_error(&format!("{KEYS},{variable}"), ["", ""]);
        let name = variable.split('=').next().expect("a name");
        assert!(
            message.starts_with(&format!("{name} is invalid")) && !message.contains("hidd"),
            "{message}"
        );
    }
    for (variables, config, expected) in [
        ("AWS_PROFILE=wrok", "[profile work]", "there is no AWS profile wrok"),
        ("", "[default]\nsso_session = a", "sso_session in the profile default is not supported"),
        (
            "",
            "[default]\nrole_arn = a\nsource_profile = b",
            "role_arn in the profile default is not",
        ),
        (
            "",
            "[default]\ncredential_process = a",
            "credential_process in the profile default is not",
        ),
        ("", "[default]\naws_access_key_id = hidden", "but aws_secret_access_key is not"),
        ("", "[default]\n\nhidden", "/home/.aws/config can't be read: line 3 is neither"),
        ("", "aws_access_key_id = hidden", "write [default] above it"),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=@host/", "", "begin it with /"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI=http://192.0.2.1/", "", "unencrypted"),
    ] {
        let message = config_error(variables, [config, ""]);
        assert!(message.contains(expected) && !message.contains("hidden"), "{message}");
    }
    for location in ["", "a b/c", "../c", "bucket/a//c", &format!("bucket/{}", "a".repeat(70_000))]
    {
        assert!(location.parse::<Location>().is_err(), "{location}");
    }
}

#[test]
fn proxy_variables_are_read_in_either_case() {
    let with = |variable: &str| config(&format!("{KEYS},{variable}"), ["", ""]).expect("valid");
    assert!(!with("").has_proxy);
    for name in PROXY_VARIABLES {
        assert!(with(&format!("{name}=http://127.0.0.1:1")).has_proxy, "{name}");
    }
    for name in ["NO_PROXY", "no_proxy"] {
        let options = with(&format!("{name}=localhost")).options;
        let excluded = options.get_config_value(&ClientConfigKey::ProxyExcludes);
        assert_eq!(excluded.as_deref(), Some("localhost"), "{name}");
    }
}

#[test]
fn unknown_profile_is_ignored_beside_keys() {
    assert_eq!(source(&format!("{KEYS},AWS_PROFILE=gone")), keys("id", "secret"));
}
