//! The permissions of the files that Stator creates under a typical umask.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use walkdir::WalkDir;

use crate::harness::{Node, Request, assert_success, in_shell, run};

const UMASK: &str = "umask 022";

fn mode(path: &Path) -> u32 {
    path.metadata().expect("it exists").permissions().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
}

/// Asserts the mode of a file, or of all files under a directory.
fn assert_modes(path: &Path, expected: u32) {
    let entries = WalkDir::new(path).into_iter().map(|entry| entry.expect("readable"));
    let files: Vec<_> = entries.filter(|entry| entry.file_type().is_file()).collect();
    assert!(!files.is_empty(), "{} has no files", path.display());
    for file in files {
        let mode = mode(file.path());
        assert!(mode == expected, "{} has the mode {mode:o}", file.path().display());
    }
}

/// Runs a node, a backup and both kinds of export in a directory with `dir_mode`, and checks that their files
/// have `file_mode`.
fn assert_created_modes(dir_mode: u32, file_mode: u32) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    set_mode(dir.path(), dir_mode);
    let path = |name: &str| dir.path().join(name).to_str().expect("plain").to_owned();
    let mut node = Node::new(dir.path(), "n1");
    node.start_in_shell(UMASK, &["--partitions", "8", "--audit-log", &path("audit")]);
    node.wait_ready();
    assert_eq!(node.send(&Request::put("/v1/kv/invoices/2026/7", "x")).status, 204);
    for arguments in [
        &["backup", &path("backup")][..],
        &["export", "invoices", &path("export")],
        &["export", "invoices", &path("export.jsonl")],
    ] {
        assert_success(&run(in_shell(UMASK, &node.cli_command(arguments))));
    }
    node.stop();
    for name in ["n1", "backup", "export", "export.jsonl"] {
        assert_modes(&dir.path().join(name), file_mode);
    }
    assert_modes(&dir.path().join("audit"), 0o600);
}

#[test]
fn created_files_are_private() {
    assert_created_modes(0o755, 0o600);
}

#[test]
fn group_keeps_access_to_shared_dir() {
    assert_created_modes(0o750, 0o640);
    assert_created_modes(0o2775, 0o640);
}

#[test]
fn node_restricts_dirs_of_earlier_release() {
    let (_dir, mut node) = Node::standalone(&["--partitions", "8"]);
    node.stop();
    let dirs = ["identity", "store", "store.old", "notes", ""].map(|name| node.data.join(name));
    for dir in &dirs {
        fs::create_dir_all(dir).expect("writable");
        set_mode(dir, 0o755);
    }
    node.start(&[]);
    assert_eq!(dirs.map(|dir| mode(&dir)), [0o700, 0o700, 0o700, 0o755, 0o755]);
}

#[test]
fn secret_that_is_redirected_into_an_empty_file_makes_it_private() {
    let (dir, node) = Node::standalone(&[]);
    let token = ["user", "add", "me", "--token", "--grant", "cluster"];
    for (name, arguments) in [("secret", &["secret"][..]), ("token", &token)] {
        let file = dir.path().join(name);
        let setup = format!("{UMASK}; exec > '{}'", file.display());
        assert_success(&run(in_shell(&setup, &node.cli_command(arguments))));
        assert_eq!(mode(&file), 0o600);
    }
    let log = dir.path().join("log");
    fs::write(&log, "earlier output\n").expect("writable");
    set_mode(&log, 0o644);
    let setup = format!("exec >> '{}'", log.display());
    assert_success(&run(in_shell(&setup, &node.cli_command(&["secret"]))));
    assert_eq!(mode(&log), 0o644);
}
