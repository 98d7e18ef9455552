//! Commands have the same output and exit code with and without a client key.

use std::process::Output;

use stator_client::ClientKey;
use stator_wire::secret::Secret;

use super::{cli, key};
use crate::harness::{Cluster, Node, run, stator, stderr, stdout};

/// Returns the exit code, stdout and stderr without timestamps and contexts, which differ for every write.
fn normalize(output: &Output) -> (Option<i32>, String, String) {
    let text = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes).into_owned();
        let lines = text.lines().filter(|line| !line.contains("context: "));
        let lines = lines.filter(|line| !line.starts_with("context "));
        lines.map(mask_line).collect::<Vec<_>>().join("\n")
    };
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Replaces the timestamps, contexts and ETags in a line with a placeholder.
fn mask_line(line: &str) -> String {
    let volatile_fields = ["context", "etag", "written_at"];
    let Ok(mut document) = serde_json::from_str::<serde_json::Value>(line) else {
        let is_timestamp = |word: &&str| word.len() > 19 && word.ends_with('Z');
        let words = line.split(' ').map(|word| if is_timestamp(&word) { "some" } else { word });
        return words.collect::<Vec<_>>().join(" ");
    };
    let sibling_count = document["siblings"].as_array().map_or(0, Vec::len);
    for index in 0..sibling_count {
        mask_fields(&mut document["siblings"][index], &volatile_fields);
    }
    mask_fields(&mut document, &volatile_fields);
    document.to_string()
}

fn mask_fields(document: &mut serde_json::Value, names: &[&str]) {
    for name in names {
        if let Some(value) = document.get_mut(name).filter(|value| value.is_string()) {
            *value = "some".into();
        }
    }
}

#[test]
fn native_and_http_output_match() {
    let cluster = Cluster::shared();
    let n1 = &cluster.nodes[0];
    let commands: &[&[&str]] = &[
        &["get", "B", "k"],
        &["get", "B", "k", "--json"],
        &["put", "B", "k", "one", "--content-type", "text/x", "--meta", "Colour=red"],
        &["get", "B", "k"],
        &["put", "B", "k", "two", "--json"],
        &["get", "B", "k"],
        &["delete", "B", "k"],
        &["get", "B", "k"],
        &["put", "B", "k", "three", "-w", "4"],
        &["put", "B", "k", "three", "--context", "!"],
        &["put", "B", "k", "three", "--context", "AAAA"],
        &["put", "B", "k", "three", "-w", "3", "--ttl", "90s"],
        &["get", "B", "k", "-r", "all"],
        &["put", "B", "k", "three", "--timeout", "11s"],
        &["put", "B", "k", "three", "--meta", "not a name=x"],
        &["put", "B", "", "three"],
        &["get", "", "k"],
    ];
    let mut mismatches = Vec::new();
    for command in commands {
        let with_bucket = |name: &'static str| -> Vec<&str> {
            command.iter().map(|word| if *word == "B" { name } else { word }).collect()
        };
        let (http_output, native_output) =
            (n1.cli(&with_bucket("b1")), cli(n1, &with_bucket("b2")));
        let (mut expected, actual) = (normalize(&http_output), normalize(&native_output));
        expected.1 = expected.1.replace("b1/", "b2/");
        expected.2 = expected.2.replace("b1/", "b2/").replace("keys b1", "keys b2");
        let label: Vec<&str> = command.iter().map(|word| &word[..word.len().min(20)]).collect();
        if actual != expected {
            mismatches.push(format!("{label:?}\n  over HTTP {expected:?}\n  natively  {actual:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn native_and_http_read_each_others_writes() {
    let cluster = Cluster::shared();
    let n1 = &cluster.nodes[0];
    for (value, writer, reader) in [
        ("v", cli as fn(&Node, &[&str]) -> Output, Node::cli as fn(&Node, &[&str]) -> Output),
        ("w", Node::cli, cli),
    ] {
        let put = ["put", "both", "k", value, "--content-type", "text/x", "--meta", "Colour=red"];
        assert!(writer(n1, &put).status.success());
        let (writer_output, reader_output) = (
            writer(n1, &["get", "both", "k", "--json"]),
            reader(n1, &["get", "both", "k", "--json"]),
        );
        assert_eq!(stdout(&writer_output), stdout(&reader_output));
    }
    // Now there are siblings.
    let output = cli(n1, &["get", "both", "k", "--json"]);
    assert_eq!(output.status.code(), Some(5));
    assert_eq!(stdout(&output), stdout(&n1.cli(&["get", "both", "k", "--json"])));
}

#[test]
fn wrong_client_key_fails_without_http_fallback() {
    let cluster = Cluster::shared();
    let wrong_key = ClientKey::derive(&Secret::new(*b"another secret altogether"));
    let mut command = cluster.nodes[0].cli_command(&["put", "refused", "k", "v"]);
    command.env("STATOR_CLIENT_KEY", wrong_key.expose());
    let output = run(command);
    assert_eq!(output.status.code(), Some(1));
    let text = stderr(&output);
    assert!(text.contains("does not accept this client key"), "{text}");
    assert!(text.contains("stator secret --client"), "{text}");
    assert_eq!(
        cluster.nodes[0].cli(&["get", "refused", "k"]).status.code(),
        Some(4),
        "nothing was written"
    );
}

#[test]
fn client_key_is_printed_and_validated() {
    let secret = "a secret of more than sixteen characters";
    let mut command = stator(&["secret", "--client"]);
    command.env("STATOR_SECRET", secret);
    let output = run(command);
    assert!(output.status.success() && output.stderr.is_empty(), "{}", stderr(&output));
    let expected = ClientKey::derive(&Secret::new(secret.as_bytes()));
    assert_eq!(stdout(&output), format!("{}\n", expected.expose()));

    let output = run(stator(&["secret", "--client"]));
    assert_eq!(stdout(&output), format!("{}\n", key().expose()));
    assert!(stderr(&output).contains("clusters without a secret"), "{}", stderr(&output));

    let mut command = stator(&["get", "b", "k"]);
    command.env("STATOR_CLIENT_KEY", "no key");
    let output = run(command);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("STATOR_CLIENT_KEY"), "{}", stderr(&output));
}
