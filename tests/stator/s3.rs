//! Backups in an S3 store that is slow, refuses, or needs more than a key. All requests go to mocks on loopback.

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
use crate::harness::{Node, Request, run, stator, stderr, succeeds, until};

const TARGET: &str = "s3://bucket/shop";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// The command with this store and these variables, and without the AWS settings and proxies of this machine.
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
    run(with_store(node.client(arguments), store, &KEYS))
}

fn list(store: &Mock, variables: &[(&str, &str)]) -> Output {
    run(with_store(stator(&["backup", "list", TARGET]), store, variables))
}

/// Makes the store a target without backups, which can be listed without a node.
fn marked(store: Mock) -> Mock {
    store.state().files.insert("shop/stator-backup.json".to_owned(), r#"{"format":1}"#.into());
    store
}

fn put(node: &Node, value: &str) {
    let seen = node.send(&Request::get("/v1/kv/carts/a"));
    let put = Request::put("/v1/kv/carts/a", value);
    let put = if seen.status == 200 { put.context(&seen) } else { put };
    assert_eq!(node.send(&put).status, 204);
}

#[track_caller]
fn ends_with(output: &Output, status: i32, words: &[&str]) {
    let said = stderr(output);
    assert_eq!(output.status.code(), Some(status), "{said}");
    assert!(words.iter().all(|words| said.contains(words)), "{words:?}: {said}");
}

#[test]
fn a_backup_outlasts_refusals_silence_and_lost_responses_and_comes_back() {
    let ((_dir, node), store) = (Node::alone(&[]), Mock::start());
    put(&node, "apple");
    let mut faults = vec![
        Response::Silence,
        Response::error(400, "RequestTimeout", "Your socket was idle"),
        Response::error(503, "SlowDown", "Please reduce your request rate"),
    ];
    let mut lost = BTreeSet::new();
    store.intercept(move |request| match request.header("if-none-match") {
        "*" => lost.insert(request.target.clone()).then_some(Response::Lost),
        _ if request.is("PUT", "/packs/") => faults.pop(),
        _ => None,
    });
    let mut backup = with_store(node.client(&["backup", TARGET]), &store, &KEYS);
    let backup = backup.env("AWS_TIMEOUT", "2s").output().expect("the binary was built");
    let causes = ["503 SlowDown", "400 RequestTimeout", "no response within 2 s", "responds again"];
    ends_with(&backup, 0, &causes);
    assert_eq!(succeeds(&cli(&node, &store, &["backup", "list", TARGET])).lines().count(), 2);
    for request in &store.state().requests {
        let is_unique = request.is("PUT", "/backups/") || request.is("PUT", "stator-backup.json");
        assert_eq!(request.header("if-none-match") == "*", is_unique, "{}", request.target);
    }

    put(&node, "pear");
    succeeds(&cli(&node, &store, &["backup", TARGET]));
    succeeds(&cli(&node, &store, &["backup", "prune", TARGET, "--keep", "1"]));
    assert_eq!(store.state().files.len(), 3, "the mark, a backup and its pack");
    succeeds(&cli(&node, &store, &["backup", "verify", TARGET]));
    put(&node, "plum");
    succeeds(&cli(&node, &store, &["restore", TARGET, "--replace"]));
    assert_eq!(node.send(&Request::get("/v1/kv/carts/a")).body, b"pear");

    store.intercept(|request| {
        let archived = Response::error(403, "InvalidObjectState", "Not in this storage class");
        request.is("GET", "/packs/").then_some(archived)
    });
    for command in [&["backup", "verify", TARGET][..], &["restore", TARGET]] {
        let refused = cli(&node, &store, command);
        ends_with(&refused, 1, &["Not in this storage class", "the file is archived"]);
        assert!(!stderr(&refused).contains("damaged"), "{}", stderr(&refused));
    }
}

#[test]
fn a_stalled_backup_blocks_no_other_and_ends_at_sigterm() {
    let ((_dir, node), store) = (Node::alone(&[]), Mock::start());
    put(&node, "apple");
    store.intercept(|request| request.is("PUT", "/packs/").then_some(Response::Silence));
    let mut stalled = with_store(node.client(&["backup", TARGET]), &store, &KEYS);
    stalled.env("AWS_TIMEOUT", "1h").stderr(Stdio::piped());
    let mut stalled = stalled.spawn().expect("the binary was built");
    until("a pack is sent", || {
        store.state().requests.iter().any(|request| request.is("PUT", "/packs/")).then_some(())
    });
    store.intercept(|_| None);
    kill_process(Pid::from_child(&stalled), Signal::STOP).expect("the process is ours");
    let next = cli(&node, &store, &["backup", TARGET]);
    for signal in [Signal::TERM, Signal::CONT] {
        kill_process(Pid::from_child(&stalled), signal).expect("the process is ours");
    }
    until("the backup ends", || stalled.try_wait().expect("the process is ours"));
    ends_with(&stalled.wait_with_output().expect("it has ended"), 1, &["is not complete"]);
    succeeds(&next);
    assert_eq!(succeeds(&cli(&node, &store, &["backup", "verify", TARGET])).lines().count(), 1);
}

#[test]
fn errors_give_the_reason_of_the_store_and_the_way_out() {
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
        ends_with(&list(&store, &KEYS), 1, &[&format!("{status} {code}: {message}"), advice]);
    }
    store.state().requests.clear();
    let address = store.url.trim_start_matches("http://");
    for (name, value) in [("AWS_ENDPOINT_URL", address), ("AWS_ACCESS_KEY_ID", "one\ntwo")] {
        let refused = list(&store, &[KEYS[0], KEYS[1], (name, value)]);
        ends_with(&refused, 2, &[&format!("{name} is invalid")]);
    }
    assert!(store.state().requests.is_empty());
}

/// Lists a target with these variables, and checks that all requests are signed with this key and session token.
#[track_caller]
fn signs_with(store: &Mock, variables: &[(&str, &str)], id: &str, token: &str) {
    succeeds(&list(store, variables));
    let requests = std::mem::take(&mut store.state().requests);
    assert!(!requests.is_empty());
    for request in requests {
        assert!(request.header("authorization").contains(&format!("={id}/")), "{request:?}");
        assert_eq!(request.header("x-amz-security-token"), token);
    }
}

/// Gives a key to each kind of client that shows the token `proof`.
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
fn credentials_come_from_the_usual_sources() {
    let (store, server) = (marked(Mock::start()), credential_server());
    let home = tempfile::tempdir().expect("a temporary directory");
    let file = |name: &str, text: &str| {
        let path = home.path().join(name);
        std::fs::write(&path, text).expect("writable");
        path.display().to_string()
    };
    signs_with(&store, &[("AWS_ACCESS_KEY_ID", "id\r\n"), KEYS[1]], "id", "");

    std::fs::create_dir(home.path().join(".aws")).expect("writable");
    file(
        ".aws/credentials",
        "\u{feff}[work]\r\naws_access_key_id=own\r\naws_secret_access_key=s\r\n",
    );
    let home = home.path().to_str().expect("plain");
    signs_with(&store, &[("HOME", home), ("AWS_PROFILE", "work")], "own", "");

    let (token, url) = (file("token", "proof\r\n"), |path| format!("{}{path}", server.url));
    let web_identity = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &*token),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/backup"),
        ("AWS_ENDPOINT_URL_STS", &url("/sts")),
    ];
    signs_with(&store, &web_identity, "web", "t");

    let agent = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url("/agent"));
    signs_with(
        &store,
        &[agent, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &token)],
        "container",
        "t",
    );
    ends_with(
        &list(&store, &[agent]),
        1,
        &["no credentials from the container's agent", "No such token"],
    );

    signs_with(&store, &[("AWS_EC2_METADATA_SERVICE_ENDPOINT", &server.url)], "instance", "t");
}

#[test]
fn a_proxy_gets_the_requests_for_the_store_but_none_for_local_credentials() {
    let (store, proxy, server) =
        (marked(Mock::start()), marked(Mock::start()), credential_server());
    let instance = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*server.url);
    for name in ["HTTP_PROXY", "all_proxy", "AWS_PROXY_URL"] {
        // `proxy` serves the request itself, and has no credentials.
        succeeds(&list(&store, &[instance, (name, &proxy.url)]));
        let proxied = std::mem::take(&mut proxy.state().requests);
        let prefix = format!("{}/bucket", store.url);
        assert!(proxied.iter().all(|request| request.target.starts_with(&prefix)), "{name}");
        assert!(store.state().requests.is_empty(), "{name}");
        signs_with(
            &store,
            &[instance, (name, &proxy.url), ("NO_PROXY", "127.0.0.1")],
            "instance",
            "t",
        );
    }
}

#[test]
fn a_redirected_request_keeps_its_body_and_is_signed() {
    let ((_dir, node), front, store) = (Node::alone(&[]), Mock::start(), Mock::start());
    let url = store.url.clone();
    front.intercept(move |request| Some(Response::Redirect(format!("{url}{}", request.target))));
    put(&node, "apple");
    succeeds(&cli(&node, &front, &["backup", TARGET]));
    signs_with(&store, &KEYS, "id", "");
    succeeds(&cli(&node, &store, &["backup", "verify", TARGET]));
}

fn server_tls(dir: &Path) -> Arc<ServerConfig> {
    let certificate = CertificateDer::from_pem_file(dir.join("localhost.pem")).expect("PEM");
    let key = PrivateKeyDer::from_pem_file(dir.join("localhost-key.pem")).expect("PEM");
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().expect("valid").with_no_client_auth();
    Arc::new(config.with_single_cert(vec![certificate], key).expect("they match"))
}

#[test]
fn a_private_ca_is_trusted_only_if_it_is_named() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let tls = dir.path().join("tls");
    let folder = tls.to_str().expect("plain");
    succeeds(&run(stator(&["cert", "localhost", "127.0.0.1", "--dir", folder])));
    let (store, ca) =
        (marked(Mock::start_with(Some(server_tls(&tls)))), format!("{folder}/ca.pem"));
    ends_with(&list(&store, &KEYS), 1, &["TLS has failed", "AWS_CA_BUNDLE or with --cacert"]);
    succeeds(&list(&store, &[KEYS[0], KEYS[1], ("AWS_CA_BUNDLE", &ca)]));
    succeeds(&run(with_store(stator(&["backup", "list", TARGET, "--cacert", &ca]), &store, &KEYS)));
    let key = format!("{folder}/localhost-key.pem");
    let refused = list(&store, &[KEYS[0], KEYS[1], ("AWS_CA_BUNDLE", &key)]);
    ends_with(&refused, 2, &["(AWS_CA_BUNDLE) can't be used"]);
}
