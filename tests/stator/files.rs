//! A folder imported and exported again is the same folder.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Cluster, Node, Request, json, stderr, stdout, succeeds, undisturbed, until};

/// Every file below a folder, by its relative path.
fn read(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = walkdir::WalkDir::new(folder).into_iter().map(|entry| entry.expect("readable"));
    let files = files.filter(|entry| entry.file_type().is_file());
    files
        .map(|entry| {
            let relative = entry.path().strip_prefix(folder).expect("below it").to_owned();
            (relative, std::fs::read(entry.path()).expect("readable"))
        })
        .collect()
}

/// The same without what an export writes besides objects.
fn objects(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let is_own = |name: &OsStr| name.to_string_lossy().starts_with(".stator-");
    read(folder).into_iter().filter(|(path, _)| !path.iter().any(is_own)).collect()
}

fn write(folder: &Path, name: &[u8], content: &[u8]) {
    let path = folder.join(OsStr::from_bytes(name));
    std::fs::create_dir_all(path.parent().expect("below the folder")).expect("writable");
    std::fs::write(path, content).expect("writable");
}

/// A few hundred files, some with names that break what quotes and escapes.
fn grow(folder: &Path) {
    for number in 0_u32..300 {
        let size = (number * number) as usize % 20_000;
        let content: Vec<u8> = (0..size).map(|at| (at as u32 ^ number) as u8).collect();
        write(folder, format!("src/{}/{number}.rs", number % 17).as_bytes(), &content);
    }
    let odd: [&[u8]; 12] = [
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
    for name in odd {
        write(folder, &[b"odd/", name].concat(), name);
    }
    write(folder, b"empty", b"");
    write(folder, b"large", &vec![7; 3 << 20]);
}

fn totals(node: &Node, arguments: &[&str], code: i32) -> serde_json::Value {
    let output = node.cli(&[arguments, &["--json"]].concat());
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", stderr(&output));
    json(&output)
}

#[test]
fn a_tree_with_odd_names_comes_back_as_it_was() {
    let cluster = Cluster::three();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let (from, to) = (cluster.dir.path().join("from"), cluster.dir.path().join("to"));
    grow(&from);
    std::os::unix::fs::symlink("empty", from.join("link")).expect("writable");
    let (source, target) = (from.to_str().expect("plain"), to.to_str().expect("plain"));
    let files = read(&from);

    let first = totals(n1, &["import", "tree", source], 0);
    // After a stall it is run again, and finds a part of them there.
    let stored = ["objects", "skipped"].map(|name| first[name].as_u64().expect("a number"));
    assert_eq!(stored.iter().sum::<u64>(), files.len() as u64);
    assert_eq!(first["symlinks"].as_u64(), Some(1));
    let export = totals(n2, &["export", "tree", target], 0);
    assert_eq!(export["objects"].as_u64(), Some(files.len() as u64));
    assert!(objects(&to) == files, "the exported tree differs");

    // Both can be run again, and touch only what changed.
    let again = totals(n3, &["import", "tree", source], 0);
    assert_eq!(
        (again["objects"].as_u64(), again["skipped"].as_u64()),
        (Some(0), Some(files.len() as u64))
    );
    write(&from, b"empty", b"no more");
    let changed = totals(n1, &["import", "tree", source], 0);
    assert_eq!(changed["objects"].as_u64(), Some(1));
    let export = totals(n3, &["export", "tree", target], 0);
    assert_eq!(export["objects"].as_u64(), Some(1));
    assert!(objects(&to) == read(&from), "the changed file came back as one version");
}

#[test]
fn keys_that_are_no_files_are_named_and_the_others_written() {
    let cluster = Cluster::three();
    let n1 = &cluster.nodes[0];
    let to = cluster.dir.path().join("deep/to");
    for key in
        ["good", "..%2Fescape", "%2Fetc%2Fabsolute", "a%2F..%2F..%2Fb", "nul%00", "good%2Fchild"]
    {
        assert_eq!(n1.send(&Request::put(format!("/v1/kv/b/{key}"), key)).status, 204);
    }
    let export = n1.cli(&["export", "b", to.to_str().expect("plain")]);
    assert_eq!(export.status.code(), Some(1));
    let told = stderr(&export);
    for key in ["../escape", "/etc/absolute", "a/../../b", "nul%00"] {
        assert!(told.contains(&format!("failed: {key}: ")), "{key} in {told}");
    }
    // One of the two is a file where the other needs a folder.
    assert!(told.contains("needs a folder"), "{told}");
    assert_eq!(objects(&to).len(), 1);
    assert!(!cluster.dir.path().join("deep/escape").exists());

    assert_eq!(n1.send(&Request::put("/v1/kv/c/two", "1")).status, 204);
    assert_eq!(n1.send(&Request::put("/v1/kv/c/two", "2")).status, 204);
    let to = cluster.dir.path().join("conflicts");
    let export = n1.cli(&["export", "c", to.to_str().expect("plain")]);
    assert_eq!(export.status.code(), Some(5), "{}", stderr(&export));
    assert!(stderr(&export).contains("failed: two: it has 2 values"));
}

#[test]
fn one_file_that_can_not_be_stored_keeps_no_other_out() {
    let (dir, node) = Node::alone(&["--max-object-bytes", "100kB"]);
    let from = dir.path().join("from");
    write(&from, b"site/index.html", "<p>grün</p>".as_bytes());
    write(&from, b"site/data", b"x");
    write(&from, b"site/large.bin", &vec![0; 100_001]);
    write(&from, b"node_modules/a/b.js", b"x");
    write(&from, b"x.tmp", b"x");
    let sparse = std::fs::File::create(from.join("huge.img")).expect("writable");
    sparse.set_len(1 << 40).expect("it takes no room");
    let source = from.to_str().expect("plain");

    let import = ["import", "b", source, "--exclude", "*.tmp", "--exclude", "node_modules"];
    let first = node.cli(&import);
    assert_eq!(first.status.code(), Some(1));
    let told = stderr(&first);
    assert!(told.contains("large.bin: ") && told.contains("huge.img: "), "{told}");
    assert!(
        told.contains("2 of the files could not be stored") && told.contains("--exclude"),
        "{told}"
    );
    let rest = [&import[..], &["--exclude", "*.bin", "--exclude", "/huge.img"]].concat();
    let again = totals(&node, &rest, 0);
    let counts = ["skipped", "excluded", "failed"].map(|name| again[name].as_u64());
    assert_eq!(counts, [Some(2), Some(4), Some(0)], "{again}");

    let page = node.send(&Request::get("/v1/kv/b/site/index.html"));
    assert_eq!(page.header("content-type").as_deref(), Some("text/html; charset=utf-8"));
    let data = node.send(&Request::get("/v1/kv/b/site/data"));
    assert_eq!(data.header("content-type").as_deref(), Some("application/octet-stream"));
}

/// What is known of the objects that were written stays with them.
#[test]
fn an_export_that_is_interrupted_leaves_its_manifest() {
    let (dir, node) = Node::alone(&[]);
    for number in 0..200 {
        let put = Request::put(format!("/v1/kv/b/{number}"), "x").header("Stator-Meta-User", "mia");
        assert_eq!(node.send(&put).status, 204);
    }
    let to = dir.path().join("to");
    let mut command = node.client(&["export", "b", to.to_str().expect("plain"), "--jobs", "1"]);
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut export = command.spawn().expect("the binary was built");
    until("some objects are there", || {
        let names = std::fs::read_dir(&to).ok()?.map(|entry| entry.expect("one").file_name());
        let objects = names.filter(|name| !name.to_string_lossy().starts_with('.'));
        (objects.count() > 10).then_some(())
    });
    kill_process(Pid::from_child(&export), Signal::INT).expect("the process is ours");
    until("it ends", || export.try_wait().expect("the process is ours"));
    assert!(to.join(".stator-manifest.jsonl").exists());

    // Objects that are not in the manifest yet would lose what it says. On a busy machine, the export may have ended
    // before the signal.
    std::fs::create_dir_all(to.join(".stator-partial")).expect("writable");
    let import = node.cli(&["import", "copy", to.to_str().expect("plain")]);
    assert_eq!(import.status.code(), Some(1));
    assert!(stderr(&import).contains("is an export that is not complete"), "{}", stderr(&import));
    let again = ["export", "b", to.to_str().expect("plain")];
    assert_eq!(totals(&node, &again, 0)["deleted"].as_u64(), Some(0));
    assert_eq!(node.cli(&["delete", "b", "7"]).status.code(), Some(0));
    assert_eq!(totals(&node, &again, 0)["deleted"].as_u64(), Some(1), "an import would revive it");
    let import = totals(&node, &["import", "copy", to.to_str().expect("plain")], 0);
    assert_eq!(import["objects"].as_u64(), Some(200));
}

#[test]
fn every_bucket_is_found_on_every_node_and_exported() {
    undisturbed(|| {
        let mut cluster = Cluster::three();
        let buckets = ["carts", "a%2Fb", "redis.0", "strong.jobs"];
        for (number, bucket) in buckets.into_iter().enumerate() {
            let node = &cluster.nodes[number % 3];
            assert_eq!(node.send(&Request::put(format!("/v1/kv/{bucket}/key"), "x")).status, 204);
            // The others have not heard of it yet.
            for node in &cluster.nodes {
                let list = node.send(&Request::get("/v1/buckets")).json();
                assert_eq!(list["complete"], true, "{list}");
                assert_eq!(list["buckets"].as_array().map(Vec::len), Some(number + 1), "{list}");
            }
        }
        let to = cluster.dir.path().join("all");
        let all = ["export", "--all", to.to_str().expect("plain")];
        let export = totals(&cluster.nodes[0], &all, 0);
        assert_eq!(export["objects"].as_u64(), Some(4));
        let files: Vec<_> = objects(&to).into_keys().collect();
        let expected = ["a%2Fb/key", "carts/key", "redis.0/key", "strong.jobs/key"];
        assert_eq!(files, expected.map(PathBuf::from));
        let import = cluster.nodes[0].cli(&["import", "all", to.to_str().expect("plain")]);
        assert!(stderr(&import).contains("exports of several buckets"), "{}", stderr(&import));
        // A file beside them changes nothing.
        std::fs::write(to.join("README"), "backup").expect("the folder is there");
        let import = cluster.nodes[0].cli(&["import", "all", to.to_str().expect("plain")]);
        assert!(stderr(&import).contains("exports of several buckets"), "{}", stderr(&import));
        let taken = to.join("carts");
        let export = ["export", "redis.0", taken.to_str().expect("plain")];
        let export = cluster.nodes[0].cli(&export);
        assert!(stderr(&export).contains("the export of the bucket carts"), "{}", stderr(&export));

        // What only a node that is down may know is not passed over in silence.
        cluster.nodes[2].kill();
        for command in [&["bucket", "list"][..], &all] {
            let output = cluster.nodes[0].cli(command);
            assert_eq!(output.status.code(), Some(1), "{command:?}");
            assert!(stderr(&output).contains("n3 could not be queried"), "{}", stderr(&output));
        }
    });
}

#[test]
fn a_bucket_that_can_not_be_exported_keeps_no_other_out() {
    let (dir, node) = Node::alone(&[]);
    for bucket in ["a", "b", "c"] {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/{bucket}/key"), "x")).status, 204);
    }
    let to = dir.path().join("all");
    std::fs::create_dir(&to).expect("writable");
    std::fs::write(to.join("b"), "in the way").expect("writable");
    let export = node.cli(&["export", "--all", to.to_str().expect("plain")]);
    assert_eq!(export.status.code(), Some(1));
    let told = stderr(&export);
    assert!(told.contains("failed: b: ") && told.contains("1 bucket could not be"), "{told}");
    assert!(to.join("a/key").exists() && to.join("c/key").exists());
}

#[test]
fn an_empty_bucket_is_told_from_a_misspelt_one() {
    let (dir, node) = Node::alone(&[]);
    succeeds(&node.cli(&["put", "profiles", "mia", "x"]));
    let to = dir.path().join("to");
    for command in [&["export", "proflies", to.to_str().expect("plain")][..], &["keys", "proflies"]]
    {
        let output = node.cli(command);
        succeeds(&output);
        let told = stderr(&output);
        assert!(told.contains("nothing is stored in the bucket proflies"), "{told}");
        assert!(told.contains("stator bucket list"), "{told}");
    }
    assert_eq!(stderr(&node.cli(&["keys", "profiles"])), "");
}

#[test]
fn files_that_too_few_nodes_can_take_are_refused_with_the_reason() {
    let mut cluster = Cluster::three();
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let from = cluster.dir.path().join("from");
    write(&from, b"a", b"x");
    let import = cluster.nodes[0].cli(&["import", "b", from.to_str().expect("plain")]);
    let told = stderr(&import);
    assert_eq!(import.status.code(), Some(1), "{told}");
    assert!(told.contains("replicas") && !told.contains("Service Unavailable"), "{told}");
}

#[test]
fn what_was_exported_comes_back_with_its_expiry_type_and_metadata() {
    let cluster = Cluster::three();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let to = cluster.dir.path().join("to");
    let folder = to.to_str().expect("plain");
    let long = ["--ttl", "1h", "--meta", "user=mia", "--content-type", "text/x"];
    succeeds(&n1.cli(&[&["put", "old", "long", "a"], &long[..]].concat()));
    succeeds(&n1.cli(&["put", "old", "short", "b", "--ttl", "15"]));
    succeeds(&n1.cli(&["put", "old", "plain", "c"]));
    let export = totals(n2, &["export", "old", folder], 0);
    assert_eq!(export["unknown_expiry"].as_u64(), Some(0), "{export}");
    let manifest = read(&to).remove(Path::new(".stator-manifest.jsonl")).expect("a manifest");
    assert_eq!(String::from_utf8_lossy(&manifest).lines().count(), 3);

    until("the short one has expired", || {
        (n1.cli(&["get", "old", "short"]).status.code() == Some(4)).then_some(())
    });
    let import = totals(n3, &["import", "new", folder], 0);
    let counts = ["objects", "expired"].map(|name| import[name].as_u64());
    assert_eq!(counts, [Some(2), Some(1)], "{import}");
    let mut keys: Vec<_> = stdout(&n1.cli(&["keys", "new"])).lines().map(str::to_owned).collect();
    keys.sort();
    assert_eq!(keys, ["long", "plain"]);
    let long = n1.send(&Request::get("/v1/kv/new/long"));
    assert_eq!(long.header("content-type").as_deref(), Some("text/x"));
    assert_eq!(long.header("stator-meta-user").as_deref(), Some("mia"));
    let expiry = |key: &str| {
        let copy = n1.send(&Request::get(format!("/v1/replica/new/{key}"))).json();
        copy["state"]["siblings"][0]["expires_at"].is_string()
    };
    assert!(expiry("long") && !expiry("plain"));

    // Both can be run again. An object that is gone keeps its line as long as its file is there.
    let again = totals(n1, &["import", "new", folder], 0);
    assert_eq!(again["skipped"].as_u64(), Some(2), "{again}");
    let again = totals(n1, &["export", "old", folder], 0);
    assert_eq!(again["skipped"].as_u64(), Some(2), "{again}");
    assert_eq!(read(&to)[Path::new(".stator-manifest.jsonl")], manifest);
}

/// How a bucket resolves conflicts can't be changed once it has objects.
#[test]
fn a_restored_bucket_has_the_properties_of_the_exported_one() {
    let (dir, node) = Node::alone(&[]);
    let to = dir.path().join("to");
    let folder = to.to_str().expect("plain");
    succeeds(&node.cli(&["bucket", "set", "old", "conflicts=lww", "ttl=1h"]));
    succeeds(&node.cli(&["put", "old", "a", "x"]));
    totals(&node, &["export", "old", folder], 0);
    assert_eq!(totals(&node, &["import", "new", folder], 0)["objects"].as_u64(), Some(1));
    let bucket = node.send(&Request::get("/v1/buckets/new")).json();
    assert!(bucket["conflicts"] == "lww" && bucket["ttl"] == 3600, "{bucket}");
}

/// Earlier versions stored the file's digest with each object, and applications send old metadata back.
#[test]
fn what_has_changed_is_copied_whatever_its_metadata_says() {
    let (dir, node) = Node::alone(&[]);
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    write(&from, b"a", b"old");
    let import = ["import", "b", from.to_str().expect("plain")];
    let export = ["export", "b", to.to_str().expect("plain")];
    totals(&node, &import, 0);
    totals(&node, &export, 0);
    let seen = node.send(&Request::get("/v1/kv/b/a"));
    let digest = blake3::hash(b"old").to_hex().to_string();
    let put = Request::put("/v1/kv/b/a", "new").context(&seen);
    assert_eq!(node.send(&put.header("Stator-Meta-Blake3", &digest)).status, 204);
    assert_eq!(totals(&node, &export, 0)["objects"].as_u64(), Some(1));
    assert_eq!(objects(&to)[Path::new("a")], b"new");
    assert_eq!(totals(&node, &import, 0)["objects"].as_u64(), Some(1));
    assert_eq!(succeeds(&node.cli(&["get", "b", "a"])), "old");
}

#[test]
fn two_buckets_can_be_exported_into_one_folder() {
    let (dir, node) = Node::alone(&[]);
    succeeds(&node.cli(&["bucket", "set", "pages", "conflicts=lww"]));
    for (bucket, key) in
        [("pages", "index"), ("pages", "both"), ("images", "logo"), ("images", "both")]
    {
        succeeds(&node.cli(&["put", bucket, key, bucket]));
    }
    let site = dir.path().join("site");
    let export = |bucket| {
        let output = node.cli(&["export", bucket, site.to_str().expect("plain"), "--json"]);
        let totals = json(&output);
        (["objects", "deleted", "overwritten"].map(|name| totals[name].clone()), stderr(&output))
    };
    export("pages");
    let (totals, notes) = export("images");
    assert_eq!(totals, [2, 0, 1]);
    assert!(notes.contains("also has the export of the bucket pages"), "{notes}");
    assert!(notes.contains("overwritten 1 file of another bucket"), "{notes}");
    assert_eq!(export("images").0, [0, 0, 0]);
    assert_eq!(export("pages").0, [1, 0, 1]);
    let files = [("both", "pages"), ("index", "pages"), ("logo", "images")];
    assert_eq!(objects(&site), files.map(|(name, bucket)| (name.into(), bucket.into())).into());
    let properties = std::fs::read_to_string(site.join(".stator-bucket.json")).expect("readable");
    assert!(properties.contains("lww"), "{properties}");
}
