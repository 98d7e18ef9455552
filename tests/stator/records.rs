//! CSV and plain JSON records are imported under the keys that they hold, and a refusal says what to do.

use std::path::Path;

use crate::harness::{Node, Request, json, run, stderr, succeeds, until};

fn write(dir: &Path, name: &str, content: impl AsRef<[u8]>) -> String {
    let file = dir.join(name);
    std::fs::write(&file, content).expect("writable");
    file.to_str().expect("plain").to_owned()
}

#[test]
fn records_of_each_syntax_become_json_documents() {
    let (dir, node) = Node::alone(&[]);
    let mia = r#"{"id":"007","name":"Мия"}"#;
    let csv = write(dir.path(), "people.CSV", b"Report\r\n\r\nid:name\r\n007:\xCC\xE8\xFF\r\n");
    let array = write(dir.path(), "people.json", format!("[\n  {mia}\n]"));
    let flags = ["--separator", ":", "--encoding", "windows-1251"];
    for (bucket, file, flags) in [("csv", &csv, &flags[..]), ("strong.json", &array, &[])] {
        let import = [&["import", bucket, file, "--key-field", "id", "--json"], flags].concat();
        assert_eq!(json(&node.cli(&import))["objects"], 1);
        assert_eq!(json(&node.cli(&import))["skipped"], 1);
        let found = node.send(&Request::get(format!("/v1/kv/{bucket}/007")));
        assert_eq!(found.body, mia.as_bytes());
        assert_eq!(found.header("content-type").as_deref(), Some("application/json"));
    }
    let piped = node.cli_with(&["import", "b", "-", "--key-field", "id"], b"id\tn\n1\ta\n1\tb\n");
    assert_eq!(piped.status.code(), Some(1), "one of the rows did not arrive");
    assert_eq!(succeeds(&node.cli(&["get", "b", "1"])), r#"{"id":"1","n":"a"}"#);

    for (file, code) in [(&csv, 2), (&array, 1)] {
        let unnamed = node.cli(&["import", "b", file]);
        assert_eq!(unnamed.status.code(), Some(code));
        assert!(stderr(&unnamed).contains("--key-field NAME"), "{}", stderr(&unnamed));
    }
}

#[test]
fn a_full_bucket_ends_the_import_with_the_command_that_makes_room() {
    let (dir, node) = Node::alone(&[]);
    succeeds(&node.cli(&["bucket", "set", "full", "max_bytes=1KiB"]));
    until("the bucket is full", || {
        (node.send(&Request::put("/v1/kv/full/large", [0; 4096])).status == 429)
            .then(|| node.send(&Request::put("/v1/kv/full/probe", "x")))
            .filter(|answer| answer.status == 429)
    });
    let line =
        |bucket: &str, key| format!("{{\"bucket\":\"{bucket}\",\"key\":{key},\"text\":\"x\"}}\n");
    let lines: String = (0..100).map(|key| line("full", key)).collect();
    let one = write(dir.path(), "one.jsonl", &lines);
    let all = write(dir.path(), "all.jsonl", lines + &line("other", 1));
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), "file", "x");
    let sources =
        [["full", &one], ["--all", &all], ["full", folder.path().to_str().expect("plain")]];
    // At the same time, since each retries for seconds.
    let imports = sources.map(|[bucket, source]| {
        let command = node.client(&["import", bucket, source]);
        std::thread::spawn(|| run(command))
    });
    for import in imports {
        let import = import.join().expect("it ran");
        let told = stderr(&import);
        assert_eq!(import.status.code(), Some(1), "{told}");
        assert_eq!(told.matches("stator bucket set full max_bytes=SIZE").count(), 1, "{told}");
    }
    assert_eq!(succeeds(&node.cli(&["get", "other", "1"])), "x");
}

#[test]
fn too_much_metadata_is_refused_with_its_reason() {
    let (dir, node) = Node::alone(&[]);
    let meta = |count| {
        let entries: Vec<_> = (0..count).map(|number| format!(r#""m{number}":"""#)).collect();
        format!(r#"{{"key":"file","meta":{{{}}}"#, entries.join(","))
    };
    let lines = write(dir.path(), "b.jsonl", meta(200) + r#","text":"x"}"#);
    let folder = tempfile::tempdir().expect("a folder");
    write(folder.path(), "file", "x");
    write(folder.path(), ".stator-manifest.jsonl", meta(40_000) + r#","digest":""}"#);
    for source in [&lines, folder.path().to_str().expect("plain")] {
        let import = node.cli(&["import", "b", source]);
        let told = stderr(&import);
        assert_eq!(import.status.code(), Some(1), "{told}");
        assert!(told.contains("metadata") && !told.contains("panicked"), "{told}");
    }
}

#[test]
fn a_user_without_the_permission_is_told_how_to_get_it() {
    let (dir, node) = Node::alone(&[]);
    let token = succeeds(&node.cli(&[
        "user",
        "add",
        "ann",
        "--token",
        "--grant",
        "cluster",
        "--grant",
        "read,write:b/eu/",
    ]));
    let file = write(dir.path(), "b.csv", "id\neu/1\nus/1\n");
    let mut import = node.client(&["import", "b", &file, "--key-field", "id", "--json"]);
    import.env("STATOR_TOKEN", token.trim());
    let import = run(import);
    let (told, totals) = (stderr(&import), json(&import));
    assert_eq!(import.status.code(), Some(1), "{told}");
    assert_eq!((&totals["objects"], &totals["denied"]), (&1.into(), &1.into()), "{told}");
    assert!(told.contains("line 3") && told.contains("--grant read,write,delete:"), "{told}");
}
