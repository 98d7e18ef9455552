//! Backups to S3 with slow responses, errors and various credential sources. All requests go to mocks on
//! loopback.

mod mock;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use self::mock::{Mock, Response};
use crate::harness::{Node, Request, assert_exit, assert_success, run, stator, stderr, wait_until};

const TARGET: &str = "s3://bucket/shop";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// Points `command` at `store` and sets `variables`, clearing this machine's AWS and proxy settings.
fn with_store(mut command: Command, store: &Mock, variables: &[(&str, &str)]) -> Command {
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if upper.starts_with("AWS_") || upper.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    command.env("HOME", "/dev/null").env("AWS_ENDPOINT_URL", &store.url);
    command.envs(variables.iter().copied());
    command
}

fn cli(node: &Node, store: &Mock, arguments: &[&str]) -> Output {
    run(with_store(node.cli_command(arguments), store, &KEYS))
}

fn list(store: &Mock, variables: &[(&str, &str)]) -> Output {
    run(with_store(stator(&["backup", "list", TARGET]), store, variables))
}

/// Initializes the store as an empty backup target, which can be listed without a node.
fn with_marker(store: Mock) -> Mock {
    store.state().files.insert("shop/stator-backup.json".to_owned(), r#"{"format":1}"#.into());
    store
}

fn put(node: &Node, value: &str) {
    let current = node.send(&Request::get("/v1/kv/carts/a"));
    let put = Request::put("/v1/kv/carts/a", value);
    let put = if current.status == 200 { put.context(&current) } else { put };
    assert_eq!(node.send(&put).status, 204);
}

#[test]
fn backup_survives_errors_timeouts_and_lost_responses() {
    let ((_dir, node), store) = (Node::standalone(&[]), Mock::start());
    put(&node, "apple");
    let mut faults = vec![
        Response::Hang,
        Response::error(400, "RequestTimeout", "Your socket was idle"),
        Response::error(503, "SlowDown", "Please reduce your request rate"),
    ];
    let mut lost_targets = BTreeSet::new();
    store.intercept(move |request| match request.header("if-none-match") {
        "*" => lost_targets.insert(request.target.clone()).then_some(Response::Lost),
        _ if request.matches("PUT", "/packs/") => faults.pop(),
        _ => None,
    });
    let mut backup = with_store(node.cli_command(&["backup", TARGET]), &store, &KEYS);
    let backup = backup.env("AWS_TIMEOUT", "2s").output().expect("the binary was built");
    let causes = ["503 SlowDown", "400 RequestTimeout", "no response within 2 s", "responds again"];
    assert_exit(&backup, 0, &causes);
    assert_eq!(assert_success(&cli(&node, &store, &["backup", "list", TARGET])).lines().count(), 2);
    for request in &store.state().requests {
        let is_unique =
            request.matches("PUT", "/backups/") || request.matches("PUT", "stator-backup.json");
        assert_eq!(request.header("if-none-match") == "*", is_unique, "{}", request.target);
    }

    put(&node, "pear");
    assert_success(&cli(&node, &store, &["backup", TARGET]));
    assert_success(&cli(&node, &store, &["backup", "prune", TARGET, "--keep", "1"]));
    assert_eq!(store.state().files.len(), 3, "the marker, a backup and its pack");
    assert_success(&cli(&node, &store, &["backup", "verify", TARGET]));
    put(&node, "plum");
    assert_success(&cli(&node, &store, &["restore", TARGET, "--replace"]));
    assert_eq!(node.send(&Request::get("/v1/kv/carts/a")).body, b"pear");

    store.intercept(|request| {
        let archived = Response::error(403, "InvalidObjectState", "Not in this storage class");
        request.matches("GET", "/packs/").then_some(archived)
    });
    for command in [&["backup", "verify", TARGET][..], &["restore", TARGET]] {
        let output = cli(&node, &store, command);
        assert_exit(&output, 1, &["Not in this storage class", "the file is archived"]);
        assert!(!stderr(&output).contains("damaged"), "{}", stderr(&output));
    }
}

#[test]
fn stalled_backup_blocks_no_other_and_exits_on_sigterm() {
    let ((_dir, node), store) = (Node::standalone(&[]), Mock::start());
    put(&node, "apple");
    store.intercept(|request| request.matches("PUT", "/packs/").then_some(Response::Hang));
    let mut stalled = with_store(node.cli_command(&["backup", TARGET]), &store, &KEYS);
    stalled.env("AWS_TIMEOUT", "1h").stderr(Stdio::piped());
    let mut stalled = stalled.spawn().expect("the binary was built");
    wait_until("a pack is sent", || {
        store.state().requests.iter().any(|request| request.matches("PUT", "/packs/")).then_some(())
    });
    store.intercept(|_| None);
    kill_process(Pid::from_child(&stalled), Signal::STOP).expect("the process is ours");
    let next = cli(&node, &store, &["backup", TARGET]);
    for signal in [Signal::TERM, Signal::CONT] {
        kill_process(Pid::from_child(&stalled), signal).expect("the process is ours");
    }
    wait_until("the backup ends", || stalled.try_wait().expect("the process is ours"));
    assert_exit(&stalled.wait_with_output().expect("it has ended"), 1, &["is not complete"]);
    assert_success(&next);
    assert_eq!(
        assert_success(&cli(&node, &store, &["backup", "verify", TARGET])).lines().count(),
        1
    );
}

#[test]
fn errors_include_store_message_and_advice() {
    let store = Mock::start();
    for (status, code, message, advice) in [
        (400, "AuthorizationHeaderMalformed", "The region is wrong", "AWS_REGION"),
        (400, "ExpiredToken", "The provided token has expired", "AWS_SESSION_TOKEN"),
        (403, "RequestTimeTooSkewed", "The difference is too large", "clock"),
        (403, "SignatureDoesNotMatch", "Check your key", "AWS_SECRET_ACCESS_KEY"),
        (403, "AccessDenied", "Access Denied", "s3:ListBucket"),
        (404, "NoSuchBucket", "The specified bucket does not exist", "create the bucket"),
    ] {
        store.intercept(move |_| Some(Response::error(status, code, message)));
        assert_exit(&list(&store, &KEYS), 1, &[&format!("{status} {code}: {message}"), advice]);
    }
    store.state().requests.clear();
    let address = store.url.trim_start_matches("http://");
    for (name, value) in [("AWS_ENDPOINT_URL", address), ("AWS_ACCESS_KEY_ID", "one\ntwo")] {
        let output = list(&store, &[KEYS[0], KEYS[1], (name, value)]);
        assert_exit(&output, 2, &[&format!("{name} is invalid")]);
    }
    assert!(store.state().requests.is_empty());
}

/// Runs `backup list` with `variables` set, and asserts that every request is signed with the given access
/// key id and session token.
#[track_caller]
fn assert_signed_with(store: &Mock, variables: &[(&str, &str)], id: &str, token: &str) {
    assert_success(&list(store, variables));
    let requests = std::mem::take(&mut store.state().requests);
    assert!(!requests.is_empty());
    for request in requests {
        assert!(request.header("authorization").contains(&format!("={id}/")), "{request:?}");
        assert_eq!(request.header("x-amz-security-token"), token);
    }
}

/// Starts a mock that issues web identity, container and instance credentials in return for the token
/// `proof`.
fn credential_server() -> Mock {
    let server = Mock::start();
    server.intercept(|request| {
        let json = |id: &str| {
            let keys = r#""SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z""#;
            Response::ok(format!(r#"{{"AccessKeyId":"{id}",{keys}}}"#))
        };
        let has_session = request.header("x-aws-ec2-metadata-token") == "proof";
        Some(match &*request.target {
            "/sts" if request.body.ends_with(b"&WebIdentityToken=proof") => Response::ok(
                "<Credentials><AccessKeyId>web</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
                 <SessionToken>t</SessionToken></Credentials>",
            ),
            "/agent" if request.header("authorization") == "proof" => json("container"),
            "/latest/api/token" if request.method == "PUT" => Response::ok("proof"),
            "/latest/meta-data/iam/security-credentials/" if has_session => Response::ok("role"),
            "/latest/meta-data/iam/security-credentials/role" if has_session => json("instance"),
            _ => Response::error(403, "AccessDenied", "No such token"),
        })
    });
    server
}

#[test]
fn credentials_come_from_standard_sources() {
    let (store, server) = (with_marker(Mock::start()), credential_server());
    let home = tempfile::tempdir().expect("a temporary directory");
    let file = |name: &str, text: &str| {
        let path = home.path().join(name);
        std::fs::write(&path, text).expect("writable");
        path.display().to_string()
    };
    assert_signed_with(&store, &[("AWS_ACCESS_KEY_ID", "id\r\n"), KEYS[1]], "id", "");

    std::fs::create_dir(home.path().join(".aws")).expect("writable");
    file(
        ".aws/credentials",
        "\u{feff}[work]\r\naws_access_key_id=own\r\naws_secret_access_key=s\r\n",
    );
    let home = home.path().to_str().expect("plain");
    assert_signed_with(&store, &[("HOME", home), ("AWS_PROFILE", "work")], "own", "");

    let (token, url) = (file("token", "proof\r\n"), |path| format!("{}{path}", server.url));
    let web_identity = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &*token),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup"),
        ("AWS_ENDPOINT_URL_STS", &url("/sts")),
    ];
    assert_signed_with(&store, &web_identity, "web", "t");

    let agent = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url("/agent"));
    assert_signed_with(
        &store,
        &[agent, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token)],
        "container",
        "t",
    );
    assert_exit(
        &list(&store, &[agent]),
        1,
        &["no credentials from the container's agent", "No such token"],
    );

    assert_signed_with(
        &store,
        &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &server.url)],
        "instance",
        "t",
    );
}

#[test]
fn proxy_is_used_for_store_but_not_local_credentials() {
    let (store, proxy, server) =
        (with_marker(Mock::start()), with_marker(Mock::start()), credential_server());
    let instance = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*server.url);
    for name in ["HTTP_PROXY", "all_proxy", "AWS_PROXY_URL"] {
        // `proxy` responds itself instead of forwarding, so a credentials request sent through it would fail.
        assert_success(&list(&store, &[instance, (name, &proxy.url)]));
        let proxied = std::mem::take(&mut proxy.state().requests);
        let prefix = format!("{}/bucket", store.url);
        assert!(proxied.iter().all(|request| request.target.starts_with(&prefix)), "{name}");
        assert!(store.state().requests.is_empty(), "{name}");
        assert_signed_with(
            &store,
            &[instance, (name, &proxy.url), ("NO_PROXY", "127.0.0.1")],
            "instance",
            "t",
        );
    }
}

#[test]
fn redirected_request_keeps_body_and_is_signed() {
    let ((_dir, node), redirector, store) = (Node::standalone(&[]), Mock::start(), Mock::start());
    let url = store.url.clone();
    redirector
        .intercept(move |request| Some(Response::Redirect(format!("{url}{}", request.target))));
    put(&node, "apple");
    assert_success(&cli(&node, &redirector, &["backup", TARGET]));
    assert_signed_with(&store, &KEYS, "id", "");
    assert_success(&cli(&node, &store, &["backup", "verify", TARGET]));
}

fn server_tls(dir: &Path) -> Arc<ServerConfig> {
    let certificate = CertificateDer::from_pem_file(dir.join("localhost.pem")).expect("PEM");
    let key = PrivateKeyDer::from_pem_file(dir.join("localhost-key.pem")).expect("PEM");
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().expect("valid").with_no_client_auth();
    Arc::new(config.with_single_cert(vec![certificate], key).expect("they match"))
}

#[test]
fn private_ca_is_trusted_only_if_configured() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let tls = dir.path().join("tls");
    let tls_dir = tls.to_str().expect("plain");
    assert_success(&run(stator(&["cert", "localhost", "127.0.0.1", "--dir", tls_dir])));
    let (store, ca) =
        (with_marker(Mock::start_with(Some(server_tls(&tls)))), format!("{tls_dir}/ca.pem"));
    assert_exit(&list(&store, &KEYS), 1, &["TLS has failed", "AWS_CA_BUNDLE or with --cacert"]);
    assert_success(&list(&store, &[KEYS[0], KEYS[1], ("AWS_CA_BUNDLE", &ca)]));
    assert_success(&run(with_store(
        stator(&["backup", "list", TARGET, "--cacert", &ca]),
        &store,
        &KEYS,
    )));
    let key = format!("{tls_dir}/localhost-key.pem");
    let output = list(&store, &[KEYS[0], KEYS[1], ("AWS_CA_BUNDLE", &key)]);
    assert_exit(&output, 2, &["(AWS_CA_BUNDLE) can't be used"]);
}

#[test]
fn uploads_have_a_checksum_and_expired_keys_are_read_again() {
    let (dir, node) = Node::standalone(&[]);
    let store = Mock::start();
    put(&node, "apple");
    let profile = dir.path().join("credentials");
    let keys = |id| format!("[default]\naws_access_key_id={id}\naws_secret_access_key=s\n");
    std::fs::write(&profile, keys("old")).expect("writable");
    let path = profile.display().to_string();
    store.intercept(move |request| {
        let is_old = request.header("authorization").contains("Credential=old/");
        (is_old && request.matches("PUT", "/packs/")).then(|| {
            std::fs::write(&profile, keys("new")).expect("writable");
            Response::error(400, "ExpiredToken", "The provided token has expired")
        })
    });
    let variables = [("AWS_SHARED_CREDENTIALS_FILE", &*path)];
    assert_success(&run(with_store(node.cli_command(&["backup", TARGET]), &store, &variables)));
    let state = store.state();
    let mut uploads = state.requests.iter().filter(|request| request.method == "PUT");
    assert!(uploads.all(|request| request.header("content-md5").len() == 24));
    assert!(state.files.keys().any(|name| name.contains("/packs/")));
}
