//! CSV and plain JSON records are imported under their key field, and errors suggest a fix.

use std::io::Write;
use std::path::Path;

use crate::harness::{Node, Request, assert_success, json, run, stderr, wait_until};

fn write(dir: &Path, name: &str, content: impl AsRef<[u8]>) -> String {
    let file = dir.join(name);
    std::fs::write(&file, content).expect("writable");
    file.to_str().expect("plain").to_owned()
}

#[test]
fn csv_and_json_records_become_documents() {
    let (dir, node) = Node::standalone(&[]);
    let mia = r#"{"id":"007","name":"Мия"}"#;
    let csv = write(dir.path(), "people.CSV", b"Report\r\n\r\nid:name\r\n007:\xCC\xE8\xFF\r\n");
    let array = write(dir.path(), "people.json", format!("[\n  {mia}\n]"));
    let flags = ["--separator", ":", "--encoding", "windows-1251"];
    for (bucket, file, flags) in [("csv", &csv, &flags[..]), ("strong.json", &array, &[])] {
        let import = [&["import", bucket, file, "--key-field", "id", "--json"], flags].concat();
        assert_eq!(json(&node.cli(&import))["objects"], 1);
        assert_eq!(json(&node.cli(&import))["skipped"], 1);
        let response = node.send(&Request::get(format!("/v1/kv/{bucket}/007")));
        assert_eq!(response.body, mia.as_bytes());
        assert_eq!(response.header("content-type").as_deref(), Some("application/json"));
    }
    let output =
        node.cli_with_stdin(&["import", "b", "-", "--key-field", "id"], b"id\tn\n1\ta\n1\tb\n");
    assert_eq!(output.status.code(), Some(1), "one of the rows did not arrive");
    assert_eq!(assert_success(&node.cli(&["get", "b", "1"])), r#"{"id":"1","n":"a"}"#);

    for (file, code) in [(&csv, 2), (&array, 1)] {
        let output = node.cli(&["import", "b", file]);
        assert_eq!(output.status.code(), Some(code));
        assert!(stderr(&output).contains("--key-field NAME"), "{}", stderr(&output));
    }
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).expect("it writes to memory");
    encoder.finish().expect("it writes to memory")
}

#[test]
fn gzipped_files_are_unpacked_unless_they_are_in_a_folder() {
    let (dir, node) = Node::standalone(&[]);
    let import = |arguments: &[&str]| node.cli(&[&["import", "--json"], arguments].concat());
    let parts = [
        gzip("{\"Item\":{\"id\":{\"S\":\"a\"}}}\n"),
        gzip("{\"Item\":{\"id\":{\"N\":\"1\"},\"n\":{}}}\n"),
    ];
    let lines =
        [gzip("{\"key\":\"a\",\"text\":\"1\"}\n"), gzip("{\"key\":\"b\",\"text\":\"2\"}\n")]
            .concat();
    let folder = dir.path().join("export");
    std::fs::create_dir(&folder).expect("writable");
    let items = write(&folder, "items.json.gz", &parts[0]);
    assert_eq!(json(&import(&["items", &items, "--key-field", "Item.id.S"]))["objects"], 1);
    assert_success(
        &node.cli_with_stdin(&["import", "items", "-", "--key-field", "Item.id.N"], &parts[1]),
    );
    assert_success(&node.cli(&["get", "items", "1"]));
    let export = write(dir.path(), "export.jsonl.gz", &lines);
    assert_eq!(json(&import(&["lines", &export]))["objects"], 2, "both members are read");

    let cut = write(dir.path(), "cut.jsonl.gz", &lines[..lines.len() - 3]);
    assert_eq!(import(&["cut", &cut]).status.code(), Some(1));
    assert_eq!(
        import(&["unknown", &write(dir.path(), "photos.tar.gz", &lines)]).status.code(),
        Some(2)
    );
    assert_success(&import(&["files", folder.to_str().expect("plain")]));
    assert_eq!(node.send(&Request::get("/v1/kv/files/items.json.gz")).body, parts[0]);
}

#[test]
fn import_into_full_bucket_suggests_raising_limit() {
    let (dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["bucket", "set", "full", "max_bytes=1KiB"]));
    wait_until("the bucket is full", || {
        (node.send(&Request::put("/v1/kv/full/large", [0; 4096])).status == 429)
            .then(|| node.send(&Request::put("/v1/kv/full/probe", "x")))
            .filter(|response| response.status == 429)
    });
    let line =
        |bucket: &str, key| format!("{{\"bucket\":\"{bucket}\",\"key\":{key},\"text\":\"x\"}}\n");
    let lines: String = (0..100).map(|key| line("full", key)).collect();
    let single_bucket_file = write(dir.path(), "one.jsonl", &lines);
    let multi_bucket_file = write(dir.path(), "all.jsonl", lines + &line("other", 1));
    let source_dir = tempfile::tempdir().expect("a folder");
    write(source_dir.path(), "file", "x");
    let sources = [
        ["full", &single_bucket_file],
        ["--all", &multi_bucket_file],
        ["full", source_dir.path().to_str().expect("plain")],
    ];
    // Run the imports concurrently, since each retries for several seconds.
    let imports = sources.map(|[bucket, source]| {
        let command = node.cli_command(&["import", bucket, source, "--add"]);
        std::thread::spawn(|| run(command))
    });
    for import in imports {
        let import = import.join().expect("it ran");
        let errors = stderr(&import);
        assert_eq!(import.status.code(), Some(1), "{errors}");
        assert_eq!(errors.matches("stator bucket set full max_bytes=SIZE").count(), 1, "{errors}");
    }
    assert_eq!(assert_success(&node.cli(&["get", "other", "1"])), "x");
}

#[test]
fn oversized_metadata_is_refused_with_reason() {
    let (dir, node) = Node::standalone(&[]);
    let meta = |count| {
        let entries: Vec<_> = (0..count).map(|number| format!(r#""m{number}":"""#)).collect();
        format!(r#"{{"key":"file","meta":{{{}}}"#, entries.join(","))
    };
    let lines = write(dir.path(), "b.jsonl", meta(200) + r#","text":"x"}"#);
    let source_dir = tempfile::tempdir().expect("a folder");
    write(source_dir.path(), "file", "x");
    write(source_dir.path(), ".stator-manifest.jsonl", meta(40_000) + r#","digest":""}"#);
    for source in [&lines, source_dir.path().to_str().expect("plain")] {
        let import = node.cli(&["import", "b", source]);
        let errors = stderr(&import);
        assert_eq!(import.status.code(), Some(1), "{errors}");
        assert!(errors.contains("metadata") && !errors.contains("panicked"), "{errors}");
    }
}

#[test]
fn denied_import_suggests_grant() {
    let (dir, node) = Node::standalone(&[]);
    let token = assert_success(&node.cli(&[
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
    let mut import = node.cli_command(&["import", "b", &file, "--key-field", "id", "--json"]);
    import.env("STATOR_TOKEN", token.trim());
    let import = run(import);
    let (errors, totals) = (stderr(&import), json(&import));
    assert_eq!(import.status.code(), Some(1), "{errors}");
    assert_eq!((&totals["objects"], &totals["denied"]), (&1.into(), &1.into()), "{errors}");
    assert!(
        errors.contains("line 3") && errors.contains("--grant read,write,delete,list:"),
        "{errors}"
    );
}
