//! TLS for clients: one port for both kinds of connections, certificates, and the errors of those who are refused.

use std::path::{Path, PathBuf};
use std::process::Output;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::harness::{Cluster, Node, Redis, Request, run, stator, stderr, stdout, succeeds, until};

/// The files that `stator cert` makes for hosts.
pub(crate) struct Certificate {
    dir: PathBuf,
    host: String,
}

impl Certificate {
    pub(crate) fn new(dir: &Path, hosts: &[&str]) -> Self {
        succeeds(&Self::made(dir, hosts));
        Self { dir: dir.to_owned(), host: hosts[0].to_owned() }
    }

    fn made(dir: &Path, arguments: &[&str]) -> Output {
        let mut command = stator(&["cert", "--dir"]);
        command.arg(dir).args(arguments);
        run(command)
    }

    fn file(&self, name: &str) -> String {
        self.dir.join(name).to_str().expect("plain").to_owned()
    }

    fn cert(&self) -> String {
        self.file(&format!("{}.pem", self.host))
    }

    fn key(&self) -> String {
        self.file(&format!("{}-key.pem", self.host))
    }

    /// The flags of a node that has it.
    pub(crate) fn flags(&self) -> Vec<String> {
        let [cert, key, ca] = ["--tls-cert", "--tls-key", "--tls-ca"].map(str::to_owned);
        [cert, self.cert(), key, self.key(), ca, self.file("ca.pem")].into()
    }
}

pub(crate) fn plain(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// Runs a command over TLS for which the authority is in this file.
fn over_tls(node: &Node, authority: &str, arguments: &[&str]) -> Output {
    let mut command = stator(arguments);
    command.env("STATOR_ENDPOINT", format!("https://{}", node.http));
    command.env("STATOR_CACERT", authority);
    run(command)
}

#[test]
fn commands_reach_every_node_over_tls_also_where_nothing_else_is_served() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certificate = Certificate::new(dir.path(), &["127.0.0.1"]);
    let flags = certificate.flags();
    let mut cluster = Cluster::of_all_with(3, &plain(&flags));
    let ca = certificate.file("ca.pem");
    // Not all at once, as an operator does it.
    for node in &mut cluster.nodes[1..] {
        node.stop();
        node.start(&["--tls", "required"]);
        let ready = || over_tls(node, &ca, &["get", "none", "none"]).status.code() == Some(4);
        until("it is back", || ready().then_some(()));
    }
    let [first, second, _] = &cluster.nodes[..] else { unreachable!("there are three") };
    succeeds(&over_tls(first, &ca, &["put", "carts", "alice", "milk"]));
    assert_eq!(succeeds(&over_tls(second, &ca, &["get", "carts", "alice"])), "milk");
    assert_eq!(succeeds(&first.cli(&["get", "carts", "alice"])), "milk");
    assert_eq!(succeeds(&over_tls(second, &ca, &["keys", "carts"])), "alice\n");
    let status = succeeds(&over_tls(first, &ca, &["cluster", "status"]));
    assert!(!status.contains("can't be queried"), "{status}");
    succeeds(&over_tls(second, &ca, &["add", "strong.counts", "visits"]));
    let load = ["--duration", "200ms", "--warm-up", "0s", "--conns", "4", "--keys", "8"];
    succeeds(&over_tls(second, &ca, &[&["bench"], &load[..]].concat()));
    let resp = ["bench", "--protocol", "resp", "--tls", "--resp", &second.resp];
    succeeds(&over_tls(second, &ca, &[&resp, &load[..]].concat()));

    let refused = second.cli(&["get", "carts", "alice"]);
    assert!(stderr(&refused).contains("requires TLS: use https://"), "{}", stderr(&refused));
    let refused = Redis::connect(&second.resp).say("PING");
    assert!(refused.contains("redis-cli --tls"), "{refused}");
}

#[test]
fn errors_name_the_cause_and_the_way_out() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certificate = Certificate::new(&dir.path().join("one"), &["127.0.0.1"]);
    let other = Certificate::new(&dir.path().join("other"), &["127.0.0.1"]);
    let (ca, flags) = (certificate.file("ca.pem"), certificate.flags());
    let mine = ["--tls", "required", "--tls-client-ca", &ca];
    let (_dir, node): (TempDir, Node) = Node::alone(&plain(&flags));
    let mut strict = Node::new(dir.path(), "strict");
    strict.start(&[&plain(&flags)[..], &mine].concat());
    let (_other_dir, bare) = Node::alone(&[]);

    let get = ["get", "carts", "alice"];
    let told = |node: &Node, authority: &str| stderr(&over_tls(node, authority, &get));
    let stranger = told(&node, &other.file("ca.pem"));
    assert!(
        stranger.contains("authority that is not trusted") && stranger.contains("--cacert"),
        "{stranger}"
    );
    let unencrypted = told(&bare, &ca);
    assert!(
        unencrypted.contains("does not speak TLS") && unencrypted.contains("http://"),
        "{unencrypted}"
    );
    let mut command = stator(&get);
    let by_name = node.http.replace("127.0.0.1", "localhost");
    command.args(["--cacert", &ca, "--endpoint", &format!("https://{by_name}")]);
    let misnamed = stderr(&run(command));
    assert!(misnamed.contains("localhost") && misnamed.contains("stator cert"), "{misnamed}");

    let files = [certificate.file("ca.pem"), certificate.file("ca-key.pem")];
    let (_authority_dir, authority) =
        Node::alone(&["--tls-cert", &files[0], "--tls-key", &files[1]]);
    let misused = told(&authority, &ca);
    assert!(misused.contains("an authority's") && misused.contains("CA:FALSE"), "{misused}");

    let nobody = told(&strict, &ca);
    assert!(nobody.contains("refuses this client") && nobody.contains("--cert"), "{nobody}");
    let shown = ["--cert", &certificate.cert(), "--cert-key", &certificate.key()];
    let known = over_tls(&strict, &ca, &[&get[..], &shown].concat());
    assert_eq!(known.status.code(), Some(4), "{}", stderr(&known));
}

#[test]
fn settings_that_would_leave_a_gap_are_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certificate = Certificate::new(dir.path(), &["127.0.0.1"]);
    let node = Node::new(dir.path(), "n1");
    let (cert, ca) = (certificate.cert(), certificate.file("ca.pem"));
    for (flags, text) in [
        (&["--tls", "required"][..], "stator cert"),
        (&["--tls-cert", &cert], "no private key"),
        (&["--tls-cert", ""], "--tls-cert is empty"),
        (&["--tls-ca", &ca], "stator cert"),
        (
            &["--tls-cert", &cert, "--tls-key", &certificate.file("ca-key.pem")],
            "not that of the certificate",
        ),
        (&["--tls-cert", "none.pem"], "none.pem can't be read"),
        (
            &["--tls-cert", &cert, "--tls-key", &certificate.key(), "--tls-client-ca", &ca],
            "--tls required",
        ),
    ] {
        let output = run(node.command(flags));
        let told = stderr(&output);
        assert_eq!(
            (output.status.code(), told.contains(text)),
            (Some(2), true),
            "{flags:?}: {told}"
        );
    }
    assert!(!node.data.exists(), "nothing is made before the settings are right");
}

#[test]
fn a_certificate_is_neither_replaced_by_mistake_nor_signed_by_another_authority() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certificate = Certificate::new(dir.path(), &["n1"]);
    let before = std::fs::read_to_string(certificate.cert()).expect("it was made");
    let told = |arguments: &[&str], code| {
        let output = Certificate::made(dir.path(), arguments);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", stdout(&output));
        stderr(&output)
    };
    assert!(told(&["n1"], 1).contains("--renew"));
    for host in ["localhost:7411", "https://localhost", "two words"] {
        assert!(told(&[host], 2).contains("without scheme and port"));
    }
    let authority = std::fs::read_to_string(certificate.file("ca.pem")).expect("it was made");
    assert!(told(&["ca", "--renew"], 2).contains("authority"));
    assert_eq!(std::fs::read_to_string(certificate.file("ca.pem")).expect("it stays"), authority);
    told(&["n2"], 0);
    assert_eq!(std::fs::read_to_string(certificate.cert()).expect("it was made"), before);
    told(&["n1", "--renew"], 0);
    assert_ne!(std::fs::read_to_string(certificate.cert()).expect("it was made"), before);
    std::fs::remove_file(certificate.file("ca-key.pem")).expect("it was made");
    assert!(told(&["n3"], 1).contains("ca-key.pem"));
}

#[test]
fn a_certificate_is_renewed_under_the_same_authority() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let certificate = Certificate::new(dir.path(), &["127.0.0.1"]);
    let flags = certificate.flags();
    let (_dir, node) = Node::alone(&plain(&flags));
    let ca = certificate.file("ca.pem");
    let by_name = node.http.replace("127.0.0.1", "localhost");
    let ask = || {
        let mut command = stator(&["bucket", "list", "--cacert", &ca]);
        command.args(["--endpoint", &format!("https://{by_name}")]);
        run(command)
    };
    assert!(!ask().status.success(), "{}", stdout(&ask()));
    succeeds(&Certificate::made(dir.path(), &["127.0.0.1", "localhost", "--renew"]));
    until("the node uses the new certificate", || ask().status.success().then_some(()));
    assert!(node.logged().contains("using a renewed certificate"), "{}", node.logged());
    assert!(Request::get("/readyz").try_send(&node.http).is_some(), "both kinds are served");

    // The periodic check reports a broken file once, and each SIGHUP does so again.
    std::fs::write(certificate.cert(), "half of it").expect("writable");
    for count in 1..=2 {
        node.signal(Signal::HUP);
        let reports = || node.logged().matches("the previous certificate stays in use").count();
        until("the file is read", || (reports() >= count).then_some(()));
    }
    succeeds(&ask());
}
