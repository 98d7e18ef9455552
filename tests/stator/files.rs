//! Imports and exports of directories, which must round-trip.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{
    Cluster, Node, Request, assert_exit, assert_success, json, stderr, stdout, wait_until,
};

/// Reads every file under `dir`, keyed by relative path.
fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = walkdir::WalkDir::new(dir).into_iter().map(|entry| entry.expect("readable"));
    let files = files.filter(|entry| entry.file_type().is_file());
    files
        .map(|entry| {
            let relative = entry.path().strip_prefix(dir).expect("below it").to_owned();
            (relative, std::fs::read(entry.path()).expect("readable"))
        })
        .collect()
}

/// Like [`read_tree`], but without the export's metadata files.
fn read_objects(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let is_metadata = |name: &OsStr| name.to_string_lossy().starts_with(".stator-");
    read_tree(dir).into_iter().filter(|(path, _)| !path.iter().any(is_metadata)).collect()
}

fn write(dir: &Path, name: &[u8], content: &[u8]) {
    let path = dir.join(OsStr::from_bytes(name));
    std::fs::create_dir_all(path.parent().expect("below the folder")).expect("writable");
    std::fs::write(path, content).expect("writable");
}

/// Creates a few hundred files, some with names that stress quoting and escaping.
fn populate(dir: &Path) {
    for number in 0_u32..300 {
        let size = (number * number) as usize % 20_000;
        let content: Vec<u8> = (0..size).map(|i| (i as u32 ^ number) as u8).collect();
        write(dir, format!("src/{}/{number}.rs", number % 17).as_bytes(), &content);
    }
    let odd_names: [&[u8]; 12] = [
        b"a b",
        b"100%",
        b"%41",
        b"quote\"'",
        b"new\nline",
        b"tab\t",
        b"\xff\xfe",
        b"...",
        b"..x",
        b"-r",
        b"q?u=e#ry",
        "größe/日本".as_bytes(),
    ];
    for name in odd_names {
        write(dir, &[b"odd/", name].concat(), name);
    }
    write(dir, b"empty", b"");
    write(dir, b"large", &vec![7; 3 << 20]);
}

fn run_for_totals(node: &Node, arguments: &[&str], code: i32) -> serde_json::Value {
    let output = node.cli(&[arguments, &["--json"]].concat());
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", stderr(&output));
    json(&output)
}

#[test]
fn tree_with_odd_names_round_trips() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let (source_dir, export_dir) = (dir.path().join("from"), dir.path().join("to"));
    populate(&source_dir);
    std::os::unix::fs::symlink("empty", source_dir.join("link")).expect("writable");
    let (source, target) =
        (source_dir.to_str().expect("plain"), export_dir.to_str().expect("plain"));
    let files = read_tree(&source_dir);

    // The link is a gap, unless the user accepts it.
    let first = run_for_totals(n1, &["import", "tree", source], 1);
    assert_eq!(first["objects"], files.len());
    assert_eq!(first["symlinks"].as_u64(), Some(1));
    let export = run_for_totals(n2, &["export", "tree", target], 0);
    assert_eq!(export["objects"].as_u64(), Some(files.len() as u64));
    assert!(read_objects(&export_dir) == files, "the exported tree differs");

    // Rerunning an import or export copies only the changes.
    let rerun = run_for_totals(n3, &["import", "tree", source, "--partial"], 0);
    assert_eq!(
        (rerun["objects"].as_u64(), rerun["skipped"].as_u64()),
        (Some(0), Some(files.len() as u64))
    );
    write(&source_dir, b"empty", b"no more");
    let changed = run_for_totals(n1, &["import", "tree", source, "--partial"], 0);
    assert_eq!(changed["objects"].as_u64(), Some(1));
    let export = run_for_totals(n3, &["export", "tree", target], 0);
    assert_eq!(export["objects"].as_u64(), Some(1));
    assert!(
        read_objects(&export_dir) == read_tree(&source_dir),
        "the changed file came back as one version"
    );
}

#[test]
fn export_reports_unwritable_keys_and_continues() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let n1 = &cluster.nodes[0];
    let export_dir = dir.path().join("deep/to");
    for key in
        ["good", "..%2Fescape", "%2Fetc%2Fabsolute", "a%2F..%2F..%2Fb", "nul%00", "good%2Fchild"]
    {
        assert_eq!(n1.send(&Request::put(format!("/v1/kv/unwritable/{key}"), key)).status, 204);
    }
    let export = n1.cli(&["export", "unwritable", export_dir.to_str().expect("plain")]);
    assert_eq!(export.status.code(), Some(1));
    let message = stderr(&export);
    for key in ["../escape", "/etc/absolute", "a/../../b", "nul%00"] {
        assert!(message.contains(&format!("failed: {key}: ")), "{key} in {message}");
    }
    // `good` and `good/child` conflict: one needs a file where the other needs a directory.
    assert!(message.contains("needs a folder"), "{message}");
    assert_eq!(read_objects(&export_dir).len(), 1);
    assert!(!dir.path().join("deep/escape").exists());

    assert_eq!(n1.send(&Request::put("/v1/kv/conflicting/two", "1")).status, 204);
    assert_eq!(n1.send(&Request::put("/v1/kv/conflicting/two", "2")).status, 204);
    let export_dir = dir.path().join("conflicts");
    let export = n1.cli(&["export", "conflicting", export_dir.to_str().expect("plain")]);
    assert_eq!(export.status.code(), Some(5), "{}", stderr(&export));
    assert!(stderr(&export).contains("failed: two: it has 2 values"));
}

#[test]
fn import_continues_past_oversized_files() {
    let (dir, node) = Node::standalone(&["--max-object-bytes", "100kB"]);
    let source_dir = dir.path().join("from");
    write(&source_dir, b"site/index.html", "<p>grün</p>".as_bytes());
    write(&source_dir, b"site/data", b"x");
    write(&source_dir, b"site/large.bin", &vec![0; 100_001]);
    write(&source_dir, b"node_modules/a/b.js", b"x");
    write(&source_dir, b"x.tmp", b"x");
    let sparse = std::fs::File::create(source_dir.join("huge.img")).expect("writable");
    sparse.set_len(1 << 40).expect("the file is sparse");
    let source = source_dir.to_str().expect("plain");

    let import = ["import", "b", source, "--exclude", "*.tmp", "--exclude", "node_modules"];
    let first = node.cli(&import);
    assert_eq!(first.status.code(), Some(1));
    let message = stderr(&first);
    assert!(message.contains("large.bin: ") && message.contains("huge.img: "), "{message}");
    assert!(
        message.contains("2 objects could not be stored") && message.contains("--exclude"),
        "{message}"
    );
    let args = [&import[..], &["--exclude", "*.bin", "--exclude", "/huge.img"]].concat();
    let rerun = run_for_totals(&node, &args, 0);
    let counts = ["skipped", "excluded", "failed"].map(|name| rerun[name].as_u64());
    assert_eq!(counts, [Some(2), Some(4), Some(0)], "{rerun}");

    let page = node.send(&Request::get("/v1/kv/b/site/index.html"));
    assert_eq!(page.header("content-type").as_deref(), Some("text/html; charset=utf-8"));
    let data = node.send(&Request::get("/v1/kv/b/site/data"));
    assert_eq!(data.header("content-type").as_deref(), Some("application/octet-stream"));
}

/// The metadata of the objects exported so far must not be lost.
#[test]
fn interrupted_export_writes_manifest() {
    let (dir, node) = Node::standalone(&[]);
    for number in 0..200 {
        let put = Request::put(format!("/v1/kv/b/{number}"), "x").header("Stator-Meta-User", "mia");
        assert_eq!(node.send(&put).status, 204);
    }
    let export_dir = dir.path().join("to");
    let mut command =
        node.cli_command(&["export", "b", export_dir.to_str().expect("plain"), "--jobs", "1"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut export = command.spawn().expect("the binary was built");
    wait_until("some objects are there", || {
        let names =
            std::fs::read_dir(&export_dir).ok()?.map(|entry| entry.expect("one").file_name());
        let objects = names.filter(|name| !name.to_string_lossy().starts_with('.'));
        (objects.count() > 10).then_some(())
    });
    kill_process(Pid::from_child(&export), Signal::INT).expect("the process is ours");
    wait_until("it ends", || export.try_wait().expect("the process is ours"));
    assert!(export_dir.join(".stator-manifest.jsonl").exists());

    // Importing a partial export would lose the metadata of objects missing from the manifest. Create the
    // marker explicitly, because on a busy machine the export may finish before the signal.
    std::fs::create_dir_all(export_dir.join(".stator-partial")).expect("writable");
    let import = node.cli(&["import", "copy", export_dir.to_str().expect("plain")]);
    assert_eq!(import.status.code(), Some(1));
    assert!(stderr(&import).contains("is an export that is not complete"), "{}", stderr(&import));
    let export_args = ["export", "b", export_dir.to_str().expect("plain")];
    assert_eq!(run_for_totals(&node, &export_args, 0)["deleted"].as_u64(), Some(0));
    assert_eq!(node.cli(&["delete", "b", "7"]).status.code(), Some(0));
    assert_eq!(
        run_for_totals(&node, &export_args, 0)["deleted"].as_u64(),
        Some(1),
        "an import would revive it"
    );
    let import = run_for_totals(&node, &["import", "copy", export_dir.to_str().expect("plain")], 0);
    assert_eq!(import["objects"].as_u64(), Some(199));
}

#[test]
fn all_buckets_are_listed_and_exported() {
    let mut cluster = Cluster::three();
    let buckets = ["carts", "a%2Fb", "redis.0", "strong.jobs"];
    for (number, bucket) in buckets.into_iter().enumerate() {
        let node = &cluster.nodes[number % 3];
        assert_eq!(node.send(&Request::put(format!("/v1/kv/{bucket}/key"), "x")).status, 204);
        // The bucket must be listed even by nodes that gossip hasn't reached yet.
        for node in &cluster.nodes {
            let list = node.send(&Request::get("/v1/buckets")).json();
            assert_eq!(list["complete"], true, "{list}");
            assert_eq!(list["buckets"].as_array().map(Vec::len), Some(number + 1), "{list}");
        }
    }
    let export_dir = cluster.dir.path().join("all");
    let export_all = ["export", "--all", export_dir.to_str().expect("plain")];
    let export = run_for_totals(&cluster.nodes[0], &export_all, 0);
    assert_eq!(export["objects"].as_u64(), Some(4));
    let files: Vec<_> = read_objects(&export_dir).into_keys().collect();
    let expected = ["a%2Fb/key", "carts/key", "redis.0/key", "strong.jobs/key"];
    assert_eq!(files, expected.map(PathBuf::from));
    let import = cluster.nodes[0].cli(&["import", "all", export_dir.to_str().expect("plain")]);
    assert!(stderr(&import).contains("exports of several buckets"), "{}", stderr(&import));
    // An unrelated file next to the exports makes no difference.
    std::fs::write(export_dir.join("README"), "backup").expect("the folder is there");
    let import = cluster.nodes[0].cli(&["import", "all", export_dir.to_str().expect("plain")]);
    assert!(stderr(&import).contains("exports of several buckets"), "{}", stderr(&import));
    let carts_dir = export_dir.join("carts");
    let export = ["export", "redis.0", carts_dir.to_str().expect("plain")];
    let export = cluster.nodes[0].cli(&export);
    assert!(stderr(&export).contains("the export of the bucket carts"), "{}", stderr(&export));

    // A node that is down may know of additional buckets, so the commands must report it as unreachable.
    cluster.nodes[2].kill();
    for command in [&["bucket", "list"][..], &export_all] {
        let output = cluster.nodes[0].cli(command);
        assert_eq!(output.status.code(), Some(1), "{command:?}");
        assert!(stderr(&output).contains("n3 could not be queried"), "{}", stderr(&output));
    }
}

#[test]
fn export_continues_past_failed_bucket() {
    let (dir, node) = Node::standalone(&[]);
    for bucket in ["a", "b", "c"] {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/{bucket}/key"), "x")).status, 204);
    }
    let export_dir = dir.path().join("all");
    std::fs::create_dir(&export_dir).expect("writable");
    std::fs::write(export_dir.join("b"), "in the way").expect("writable");
    let export = node.cli(&["export", "--all", export_dir.to_str().expect("plain")]);
    assert_eq!(export.status.code(), Some(1));
    let message = stderr(&export);
    assert!(
        message.contains("failed: b: ") && message.contains("1 bucket could not be"),
        "{message}"
    );
    assert!(export_dir.join("a/key").exists() && export_dir.join("c/key").exists());
}

#[test]
fn misspelt_bucket_is_an_error() {
    let (dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["put", "profiles", "mia", "x"]));
    for line in ["export proflies to", "keys proflies", "du proflies"] {
        assert_exit(
            &node.run_line(line),
            1,
            &["there is no bucket proflies", "stator bucket list"],
        );
    }
    assert!(!dir.path().join("to").exists());
    assert_eq!(stderr(&node.cli(&["keys", "profiles"])), "");
}

#[test]
fn import_explains_missing_quorum() {
    let mut cluster = Cluster::three();
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let source_dir = cluster.dir.path().join("from");
    write(&source_dir, b"a", b"x");
    let import = cluster.nodes[0].cli(&["import", "b", source_dir.to_str().expect("plain")]);
    let message = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{message}");
    assert!(message.contains("replicas") && !message.contains("Service Unavailable"), "{message}");
}

#[test]
fn round_trip_keeps_expiry_type_and_metadata() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let export_dir = dir.path().join("to");
    let path = export_dir.to_str().expect("plain");
    let flags = ["--ttl", "1h", "--meta", "user=mia", "--content-type", "text/x"];
    assert_success(&n1.cli(&[&["put", "exported", "long", "a"], &flags[..]].concat()));
    assert_success(&n1.cli(&["put", "exported", "short", "b", "--ttl", "15"]));
    assert_success(&n1.cli(&["put", "exported", "plain", "c"]));
    let export = run_for_totals(n2, &["export", "exported", path], 0);
    assert_eq!(export["objects"].as_u64(), Some(3), "{export}");
    let manifest =
        read_tree(&export_dir).remove(Path::new(".stator-manifest.jsonl")).expect("a manifest");
    assert_eq!(String::from_utf8_lossy(&manifest).lines().count(), 3);

    wait_until("the short one has expired", || {
        (n1.cli(&["get", "exported", "short"]).status.code() == Some(4)).then_some(())
    });
    let import = run_for_totals(n3, &["import", "imported", path], 0);
    let counts = ["objects", "expired"].map(|name| import[name].as_u64());
    assert_eq!(counts, [Some(2), Some(1)], "{import}");
    let mut keys: Vec<_> =
        stdout(&n1.cli(&["keys", "imported"])).lines().map(str::to_owned).collect();
    keys.sort();
    assert_eq!(keys, ["long", "plain"]);
    let response = n1.send(&Request::get("/v1/kv/imported/long"));
    assert_eq!(response.header("content-type").as_deref(), Some("text/x"));
    assert_eq!(response.header("stator-meta-user").as_deref(), Some("mia"));
    let has_expiry = |key: &str| {
        let replica = n1.send(&Request::get(format!("/v1/replica/imported/{key}"))).json();
        replica["state"]["siblings"][0]["expires_at"].is_string()
    };
    assert!(has_expiry("long") && !has_expiry("plain"));

    // Both commands can be rerun. The expired object then loses its file.
    let rerun = run_for_totals(n1, &["import", "imported", path], 0);
    assert_eq!(rerun["skipped"].as_u64(), Some(2), "{rerun}");
    let rerun = run_for_totals(n1, &["export", "exported", path], 0);
    assert_eq!(["skipped", "deleted"].map(|name| rerun[name].as_u64()), [Some(2), Some(1)]);
    assert!(!export_dir.join("short").exists());
}

/// The import must set the properties, because a bucket's conflict rule can't be changed once it has objects.
#[test]
fn import_restores_bucket_properties() {
    let (dir, node) = Node::standalone(&[]);
    let export_dir = dir.path().join("to");
    let path = export_dir.to_str().expect("plain");
    assert_success(&node.cli(&["bucket", "set", "old", "conflicts=lww", "ttl=1h"]));
    assert_success(&node.cli(&["put", "old", "a", "x"]));
    run_for_totals(&node, &["export", "old", path], 0);
    assert_eq!(run_for_totals(&node, &["import", "new", path], 0)["objects"].as_u64(), Some(1));
    let bucket = node.send(&Request::get("/v1/buckets/new")).json();
    assert!(bucket["conflicts"] == "lww" && bucket["ttl"] == 3600, "{bucket}");
}

/// Earlier versions stored a file's digest in the object's metadata, which goes stale when applications write
/// that metadata back.
#[test]
fn change_detection_ignores_stale_digest_metadata() {
    let (dir, node) = Node::standalone(&[]);
    let (source_dir, export_dir) = (dir.path().join("from"), dir.path().join("to"));
    write(&source_dir, b"a", b"old");
    let import = ["import", "b", source_dir.to_str().expect("plain"), "--overwrite"];
    let export = ["export", "b", export_dir.to_str().expect("plain")];
    run_for_totals(&node, &import, 0);
    run_for_totals(&node, &export, 0);
    let current = node.send(&Request::get("/v1/kv/b/a"));
    let digest = blake3::hash(b"old").to_hex().to_string();
    let put = Request::put("/v1/kv/b/a", "new").context(&current);
    assert_eq!(node.send(&put.header("Stator-Meta-Blake3", &digest)).status, 204);
    assert_eq!(run_for_totals(&node, &export, 0)["objects"].as_u64(), Some(1));
    assert_eq!(read_objects(&export_dir)[Path::new("a")], b"new");
    assert_eq!(run_for_totals(&node, &import, 0)["objects"].as_u64(), Some(1));
    assert_eq!(assert_success(&node.cli(&["get", "b", "a"])), "old");
}

#[test]
fn two_buckets_share_an_export_dir_but_no_file() {
    let (dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["bucket", "set", "pages", "conflicts=lww"]));
    for (bucket, key) in
        [("pages", "index"), ("pages", "both"), ("images", "logo"), ("images", "both")]
    {
        assert_success(&node.cli(&["put", bucket, key, bucket]));
    }
    let site = dir.path().join("site");
    let export = |bucket| {
        let output = node.cli(&["export", bucket, site.to_str().expect("plain"), "--json"]);
        let totals = json(&output);
        (["objects", "deleted", "failed"].map(|name| totals[name].clone()), stderr(&output))
    };
    export("pages");
    let (totals, notes) = export("images");
    assert_eq!(totals, [1, 0, 1]);
    assert!(notes.contains("also has the export of the bucket pages"), "{notes}");
    assert!(notes.contains("both: another bucket's export has this file"), "{notes}");
    assert_eq!(export("images").0, [0, 0, 1]);
    assert_eq!(export("pages").0, [0, 0, 0]);
    let files = [("both", "pages"), ("index", "pages"), ("logo", "images")];
    assert_eq!(
        read_objects(&site),
        files.map(|(name, bucket)| (name.into(), bucket.into())).into()
    );
    let properties = std::fs::read_to_string(site.join(".stator-bucket.json")).expect("readable");
    assert!(properties.contains("lww"), "{properties}");
}
