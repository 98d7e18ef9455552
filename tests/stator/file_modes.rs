//! What other accounts of the machine can read, under the usual umask.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use walkdir::WalkDir;

use crate::harness::{Node, Request, behind, run, succeeds};

const UMASK: &str = "umask 022";

fn mode(path: &Path) -> u32 {
    path.metadata().expect("it exists").permissions().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
}

/// Checks a file, or all files below a folder.
fn assert_modes(path: &Path, expected: u32) {
    let entries = WalkDir::new(path).into_iter().map(|entry| entry.expect("readable"));
    let files: Vec<_> = entries.filter(|entry| entry.file_type().is_file()).collect();
    assert!(!files.is_empty(), "{} has no files", path.display());
    for file in files {
        let mode = mode(file.path());
        assert!(mode == expected, "{} has the mode {mode:o}", file.path().display());
    }
}

/// Runs a node, a backup and both kinds of export in a folder of this mode, and checks the modes of their files.
fn assert_files_in(folder_mode: u32, file_mode: u32) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    set_mode(dir.path(), folder_mode);
    let path = |name: &str| dir.path().join(name).to_str().expect("plain").to_owned();
    let mut node = Node::new(dir.path(), "n1");
    node.start_behind(UMASK, &["--partitions", "8", "--audit-log", &path("audit")]);
    node.wait_ready();
    assert_eq!(node.send(&Request::put("/v1/kv/invoices/2026/7", "x")).status, 204);
    for arguments in [
        &["backup", &path("backup")][..],
        &["export", "invoices", &path("export")],
        &["export", "invoices", &path("export.jsonl")],
    ] {
        succeeds(&run(behind(UMASK, &node.client(arguments))));
    }
    node.stop();
    for name in ["n1", "backup", "export", "export.jsonl"] {
        assert_modes(&dir.path().join(name), file_mode);
    }
    assert_modes(&dir.path().join("audit"), 0o600);
}

#[test]
fn data_backups_exports_and_the_audit_log_are_private() {
    assert_files_in(0o755, 0o600);
}

#[test]
fn a_group_keeps_its_access_to_a_folder_that_was_made_for_it() {
    assert_files_in(0o750, 0o640);
    assert_files_in(0o2775, 0o640);
}

#[test]
fn a_node_closes_the_folders_that_an_earlier_release_left_open() {
    let (_dir, mut node) = Node::alone(&["--partitions", "8"]);
    node.stop();
    let folders = ["identity", "store", "store.old", "notes", ""].map(|name| node.data.join(name));
    for folder in &folders {
        fs::create_dir_all(folder).expect("writable");
        set_mode(folder, 0o755);
    }
    node.start(&[]);
    assert_eq!(folders.map(|folder| mode(&folder)), [0o700, 0o700, 0o700, 0o755, 0o755]);
}
