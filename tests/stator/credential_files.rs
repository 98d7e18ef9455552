//! Credential files work regardless of their encoding and line endings.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::harness::{Node, assert_success, run, stator, stderr, stdout};
use crate::tls::{Certificate, as_strs};

/// Saves `text` as Notepad would, with CRLF line endings and a byte-order mark. Returns the paths of a UTF-8
/// and a UTF-16 copy.
fn save(dir: &Path, name: &str, text: &str) -> [String; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [("8", text.into_bytes()), ("16", utf16)].map(|(encoding, bytes)| {
        let path = dir.join(format!("{name}-{encoding}"));
        fs::write(&path, bytes).expect("writable");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("our file");
        path.to_str().expect("plain").to_owned()
    })
}

#[test]
fn reads_credential_files_saved_on_windows() {
    let dir = tempfile::tempdir().expect("a folder");
    let dir = dir.path();
    let flags = Certificate::new(dir, &["127.0.0.1"]).flags();
    let (_data, node) = Node::standalone(&as_strs(&flags));
    let passwords = save(dir, "password", "grün horse battery\n");
    let add = ["user", "add", "ann", "--grant", "all:*", "--grant", "cluster"];
    assert_success(&node.cli(&[&add[..], &["--password-file", &passwords[0]]].concat()));
    let mut add = node.cli_command(&["user", "add", "app", "--grant", "all:*", "--token"]);
    add.env("STATOR_USER", "ann").env("STATOR_PASSWORD", "grün horse battery");
    let token = assert_success(&run(add));
    let tokens = save(dir, "token", &token);
    let cas = save(dir, "ca", &fs::read_to_string(dir.join("ca.pem")).expect("readable"));
    let put = |variables: &[(&str, &str)]| {
        let mut command = stator(&["put", "b", "k", "v"]);
        command.env("STATOR_ENDPOINT", format!("https://{}", node.http));
        command.env("STATOR_CACERT", &cas[0]).envs(variables.iter().copied());
        run(command)
    };
    assert_success(&put(&[("STATOR_USER", "ann"), ("STATOR_PASSWORD", "grün horse battery")]));
    for ((password, token), ca) in passwords.iter().zip(&tokens).zip(&cas) {
        assert_success(&put(&[("STATOR_USER", "ann"), ("STATOR_PASSWORD_FILE", password)]));
        assert_success(&put(&[("STATOR_TOKEN_FILE", token), ("STATOR_CACERT", ca)]));
    }
    let trailing_space = &save(dir, "spaced", "grün horse battery \n")[0];
    let output = put(&[("STATOR_USER", "ann"), ("STATOR_PASSWORD_FILE", trailing_space)]);
    assert!(stderr(&output).contains("ends with a space"), "{}", stderr(&output));
    let no_key = &save(dir, "no-key", "\n")[0];
    let output = put(&[("STATOR_CERT", &cas[0]), ("STATOR_CERT_KEY", no_key)]);
    assert!(stderr(&output).contains("no-key-8: it has no private key"), "{}", stderr(&output));
    let output = put(&[("STATOR_TOKEN_FILE", &save(dir, "empty", "\n")[0])]);
    assert!(stderr(&output).contains("it is empty"), "{}", stdout(&output) + &stderr(&output));
}
