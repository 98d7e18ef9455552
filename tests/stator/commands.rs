//! Tests commands that need no cluster, and error reporting when the cluster is unreachable.

use crate::harness::{
    Node, assert_success, free_ports, run, run_with_stdin, stator, stderr, stdout, wait_until,
};

fn run_stator(arguments: &[&str]) -> std::process::Output {
    run(stator(arguments))
}

#[test]
fn secret_is_one_random_line() {
    let (first, second) = (run_stator(&["secret"]), run_stator(&["secret"]));
    assert!(first.status.success() && first.stderr.is_empty());
    assert_eq!(stdout(&first).lines().count(), 1);
    assert!(stdout(&first).trim().len() >= 43);
    assert_ne!(first.stdout, second.stdout);
}

#[test]
fn passphrase_is_deterministic_and_must_be_strong() {
    let secret =
        |passphrase: &[u8]| run_with_stdin(stator(&["secret", "--passphrase"]), passphrase);
    let output = secret(b"cobalt otter lantern drizzle vinyl sonnet\n");
    assert_eq!(assert_success(&output).trim().len(), 43);
    assert_eq!(output.stdout, secret(b"cobalt otter lantern drizzle vinyl sonnet").stdout);
    let weak = secret(b"password1234\n");
    assert_eq!((weak.status.code(), weak.stdout.len()), (Some(2), 0));
    assert!(stderr(&weak).contains("can be guessed"), "{}", stderr(&weak));

    // A weak secret still yields a client key, with a warning.
    let mut command = stator(&["secret", "--client"]);
    command.env("STATOR_SECRET", "correct horse battery staple");
    let client = run(command);
    assert!(client.status.success() && stdout(&client).trim().len() == 43);
    assert!(stderr(&client).contains("can be guessed"), "{}", stderr(&client));
}

#[test]
fn completions_and_man_pages_list_commands() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(stdout(&run_stator(&["completions", shell])).contains("import"), "{shell}");
    }
    assert!(stdout(&run_stator(&["man"])).contains("stator\\-import"));
    assert!(stdout(&run_stator(&["man", "put"])).contains("key\\-format"));
    assert_eq!(run_stator(&["man", "nothing"]).status.code(), Some(2));
}

#[test]
fn usage_errors_exit_with_status_2() {
    let cases: [&[&str]; 10] = [
        &["put", "b"],
        &["get", "b", "abc", "--key-format", "hex"],
        &["get", "b", "k", "-r", "some"],
        &["bench", "--mix", "60/60"],
        &["stats"],
        &["get", "b", "k", "--endpoint", "ftp://n1:1"],
        &["demo", "--nodes", "1"],
        &["bucket", "set", "r=2", "w=2"],
        &["put", "b", "k", "--dry-run"],
        &["put", "b", "k", "v", "--ttl", "500ms"],
    ];
    for arguments in cases {
        let output = run_stator(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {}", stderr(&output));
        assert!(!output.stderr.is_empty());
    }
}

#[test]
fn usage_ignores_environment() {
    let mut command = stator(&["get", "b"]);
    command.env("STATOR_ENDPOINT", "http://n1:7411");
    let message = stderr(&run(command));
    assert_eq!(message, stderr(&run_stator(&["get", "b"])));
    assert!(message.contains("Usage: stator get [OPTIONS] <BUCKET> <KEY>"), "{message}");
}

#[test]
fn misspelt_variable_gets_suggestion() {
    let mut command = stator(&["secret"]);
    command.env("STATOR_ENDPONT", "http://n1:7411").env("STATOR_PORT", "tcp://a");
    let output = run(command);
    let message = stderr(&output);
    assert_eq!(message.lines().count(), 1, "{message}");
    assert!(
        message.contains("STATOR_ENDPONT") && message.contains("STATOR_ENDPOINT?"),
        "{message}"
    );
}

#[test]
fn unreachable_endpoint_fails_with_advice() {
    let endpoint = format!("http://127.0.0.1:{}", free_ports(1));
    for command in [
        &["get", "b", "k"][..],
        &["put", "b", "k", "v"],
        &["status"],
        &["cluster", "status"],
        &["verify"],
    ] {
        let output = run_stator(&[command, &["--endpoint", &endpoint]].concat());
        assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
        let message = stderr(&output);
        assert!(message.contains(&format!("error: no node answers at {endpoint}")), "{message}");
        assert!(message.contains("try: start a node"), "{message}");
    }
}

#[test]
fn print_config_shows_sources() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = Node::new(dir.path(), "n9");
    let file = dir.path().join("stator.toml");
    std::fs::write(&file, "zone = \"rack-1\"\njoin = [\"a:1\", \"b:2\"]\n").expect("writable");
    let mut command = node.command(&["--print-config", "--config"]);
    command.arg(&file).env("STATOR_WEIGHT", "200").env("STATOR_SECRET", "0123456789abcdef");
    let text = assert_success(&run(command));
    let line =
        |name: &str| text.lines().find(|line| line.starts_with(name)).expect(name).to_owned();
    assert!(line("name = \"n9\"").ends_with("# flag --name"));
    assert!(line("weight = \"200\"").ends_with("# environment STATOR_WEIGHT"));
    assert!(line("zone = \"rack-1\"").contains("# file "));
    assert!(line("replicas = \"3\"").ends_with("# default"));
    assert!(!text.contains("0123456789abcdef") && text.contains("secret: set"));
    assert!(!node.data.exists());
}

#[test]
fn single_node_serves_and_warns_of_misspelt_variable() {
    let (dir, node) = Node::standalone(&[]);
    wait_until("the log explains --join", || node.read_log().contains("--join").then_some(()));
    assert!(node.cli(&["put", "b", "k", "v"]).status.success());
    assert_eq!(node.cli(&["get", "b", "k"]).stdout, b"v");

    let mut misspelt = Node::new(dir.path(), "n2");
    let mut command = misspelt.command(&["--http", &node.http]);
    command.env("STATOR_NMAE", "x");
    misspelt.data = dir.path().join("other");
    let message = stderr(&run(command));
    assert!(
        message.contains("STATOR_NMAE") && message.contains("did you mean STATOR_NAME?"),
        "{message}"
    );
}
