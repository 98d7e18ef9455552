//! Imports real-world variants of text files into memory.

use std::io::{self, Cursor};
use std::path::Path;

use super::intake::tests::{ImportResult, import};
use super::*;

const MIA: &str = r#"{"id":"1","name":"Müller, Mia","zip":"01234"}"#;
const NOAH: &str = r#"{"id":"2","name":"Noah","zip":""}"#;
const TABLE: &str = "id,name,zip\n1,\"Müller, Mia\",01234\n2,Noah,\n";

fn read(input: impl Read + Send + 'static, encoding: Option<&str>, layout: Layout) -> ImportResult {
    let encoding = encoding.map(|name| name.parse().expect("an encoding"));
    import(move |intake| read_text(Text::open(input, Path::new("file"), encoding)?, layout, intake))
}

fn by_id() -> Layout {
    Layout::Records { bucket: "b".into(), key_field: "id".to_owned(), syntax: None }
}

fn records(file: impl Into<Vec<u8>>) -> ImportResult {
    read(Cursor::new(file.into()), None, by_id())
}

fn utf_16(text: &str, encode_unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(encode_unit).collect()
}

fn windows_1252(text: &str) -> Vec<u8> {
    encoding_rs::WINDOWS_1252.encode(text).0.into_owned()
}

/// Asserts that both people were imported, and that `message` is the only message.
#[track_caller]
fn assert_people(file: impl Into<Vec<u8>>, message: &str) {
    let file = file.into();
    let result = records(file.clone());
    let context = format!("{}: {result:?}", file.escape_ascii());
    let objects: Vec<_> = result.objects.iter().map(|(key, value)| (&**key, &**value)).collect();
    assert!(result.is_success && objects == [("1", MIA), ("2", NOAH)], "{context}");
    assert_eq!(result.messages.lines().count(), usize::from(!message.is_empty()), "{context}");
    assert!(result.messages.contains(message), "{context}");
}

#[track_caller]
fn assert_outcome(result: &ImportResult, is_success: bool, keys: &[&str], message: &str) {
    assert!(result.is_success == is_success && result.objects.keys().eq(keys), "{result:?}");
    assert!(result.messages.contains(message), "{result:?}");
}

#[test]
fn csv_accepts_any_separator_line_ending_and_empty_rows() {
    for file in [
        TABLE,
        "id;name;zip\r\n1;Müller, Mia;01234\r\n2;Noah;\r\n;;\r\n;;\r\n",
        "id\tname\tzip\r1\tMüller, Mia\t01234\r\r  \r2\tNoah\t",
        "id|name|zip|\n1|Müller, Mia|01234|\n2|Noah||\n",
        "\u{feff}\"id\",\"name\",\"zip\"\n\"1\",\"Müller, Mia\",\"01234\"\n\"2\",\"Noah\",\"\"",
        "\u{feff}id,name,zip\n1,\"Müller, Mia\",01234\n\u{feff}id,name,zip\n2,Noah,\n",
    ] {
        assert_people(file, "");
    }
    assert_people(
        "id , name , zip\n1, \"Müller, Mia\" , 01234\n2, Noah , \n",
        "spaces around cells",
    );
}

#[test]
fn title_rows_are_skipped_and_counted() {
    for titles in ["Customers\n\n", "ID,,\n,,\n", "Sorted by,id\n\n", "\"Q1\" report\n\n"] {
        assert_people(format!("{titles}{TABLE}"), "note: the header is on line 3: 1 row");
    }
    assert_people("sep=:\nid:name:zip\n1:Müller, Mia:01234\n2:Noah:\n", "line 2");
    assert_people(format!("0,Zoë,5\n{TABLE}"), "warning: line 2: this is taken for the header");
    // A data cell that equals the key field's name doesn't make its row the header.
    assert_outcome(&records(",id,tags\n0,1,id\n1,2,a|id|b|c|d\n"), true, &["1", "2"], "column 1");
}

#[test]
fn wider_data_row_is_not_mistaken_for_header() {
    let result = records("id,type\n1,a\n2,b\n3,id,extra\n4,c\n");
    assert_outcome(&result, false, &["1", "2", "4"], "line 4: it has 3 cells");
    assert_outcome(&records("id,type\n3,id,extra\n4,c\n"), false, &["4"], "line 2: it has 3");
}

#[test]
fn appended_table_uses_own_header() {
    for (table, expected) in [
        ("id,city,name\n2,Oslo,Bob", r#"{"id":"2","city":"Oslo","name":"Bob"}"#),
        ("city,ID\nOslo,2", r#"{"city":"Oslo","ID":"2"}"#),
        ("id,name,city,zip\n2,Bob,Oslo,7", r#"{"id":"2","name":"Bob","city":"Oslo","zip":"7"}"#),
    ] {
        let result = records(format!("id,name,city\n1,Ann,Rome\n{table}\n"));
        assert_outcome(&result, true, &["1", "2"], "line 3: this is taken for a new header");
        assert_eq!(result.objects["1"], r#"{"id":"1","name":"Ann","city":"Rome"}"#);
        assert_eq!(result.objects["2"], expected);
    }
    let renamed = records("id,name\n1,Ann\nid,town\n2,Oslo\n");
    assert_outcome(&renamed, true, &["1", "2", "id"], "if it is a second header");
}

#[test]
fn text_is_decoded_from_unicode_and_code_pages() {
    for text in [TABLE.to_owned(), format!("[{MIA},{NOAH}]"), format!("{MIA}\r\n{NOAH}")] {
        for bom in ["", "\u{feff}"] {
            assert_people(format!("{bom}{text}"), "");
        }
        for (encode, name) in
            [(u16::to_le_bytes as fn(u16) -> [u8; 2], "utf-16le"), (u16::to_be_bytes, "utf-16be")]
        {
            assert_people(utf_16(&format!("\u{feff}{text}"), encode), "");
            assert_outcome(&records(utf_16(&text, encode)), false, &[], "--encoding utf-16le");
            assert_eq!(
                read(Cursor::new(utf_16(&text, encode)), Some(name), by_id()).objects["1"],
                MIA
            );
        }
        assert_outcome(&records(windows_1252(&text)), false, &["2"], "--encoding windows-1252");
        assert_eq!(
            read(Cursor::new(windows_1252(&text)), Some("latin-1"), by_id()).objects["1"],
            MIA
        );
    }
    let czech = encoding_rs::WINDOWS_1250.encode("id;name\n1;Dvořák\n").0.into_owned();
    assert_outcome(&records(czech), false, &[], "line 2: it is not UTF-8");
    let russian = encoding_rs::WINDOWS_1251.encode("id;name\n1;Наталья\n2;Ян\n").0.into_owned();
    assert_outcome(&records(russian.clone()), false, &[], "--encoding");
    let explicit = read(Cursor::new(russian), Some("cp1251"), by_id());
    assert_eq!(explicit.objects["1"], r#"{"id":"1","name":"Наталья"}"#);

    let damaged = ["id,name\n1,Zoë\n".as_bytes(), b"2,Zo\xC3\n"].concat();
    assert_outcome(&records(damaged), false, &["1"], "line 3: it is not UTF-8");
    let truncated = [utf_16("\u{feff}id,name\n1,a\n2,b", u16::to_le_bytes), vec![b'c']].concat();
    assert_outcome(&records(truncated), false, &["1"], "line 3: it is not valid UTF-16LE");
}

#[test]
fn cells_are_stored_verbatim() {
    let result = records("ID;a;a;\n a%20b ;\" x \"\"y\"\"\r\nz\";1.234,5;5\" nail\n");
    let expected =
        r#"{"ID":"a%20b","a":" x \"y\"\r\nz","a column 3":"1.234,5","column 4":"5\" nail"}"#;
    assert_eq!(result.objects["a%20b"], expected);
    assert!(result.messages.contains("give each column a name"), "{result:?}");
}

#[test]
fn invalid_row_is_reported_by_line_and_skipped() {
    for (row, message) in [
        ("2,Doe, Jo", "line 5: it has 3 cells, and the header 2"),
        (",Jo", "line 5: its key, \"id\", is empty"),
        ("2,\"Jo\r\n4,\"Al\"", "line 5: text follows a closing quote on line 6"),
    ] {
        let result = records(format!("id,name\r\n1,\"a\r\nb\"\r\n\r\n{row}\r\n3,c\r\n"));
        assert_outcome(&result, false, &["1", "3"], message);
        assert_eq!(result.objects["1"], r#"{"id":"1","name":"a\r\nb"}"#);
    }
    assert_outcome(
        &records("id,name\n1,a\n2,\"b\n3,c\n"),
        false,
        &["1"],
        "line 3: a quote is never",
    );
    assert_outcome(
        &records("idd;name\n1;a\n"),
        false,
        &[],
        "(did you mean idd?) among [\"idd\", \"name\"]",
    );
}

#[test]
fn suspicious_row_is_stored_with_warning() {
    for (row, key, message) in [
        ("2 rows", "2 rows", "it has 1 cell, and the header 2"),
        ("Total,5", "Total", "if it only has the totals"),
        ("1.23457E+11,5", "1.23457E+11", "export its column as text"),
    ] {
        assert_outcome(&records(format!("id,n\n{row}\n")), true, &[key], message);
    }
}

#[test]
fn json_accepts_any_layout() {
    let indent = |record: &str| {
        record.replace('{', "{\r\n  ").replace("\",\"", "\",\r\n  \"").replace('}', "\r\n}")
    };
    let (mia, noah) = (indent(MIA), indent(NOAH));
    for file in [
        format!("{MIA}\r\r  \r{NOAH}"),
        format!("{MIA},\n// a comment\n\u{feff}{NOAH},\n"),
        format!("[{MIA},{NOAH},]"),
        format!("[{MIA}]\n[{NOAH}]\n"),
        format!("\n[\r\n{mia},\r\n{noah}\r\n]\r\n"),
        format!("{mia}\n{noah}\n"),
    ] {
        assert_people(file, "");
    }
    let result =
        records(r#"[{"z": 1e400, "id": 12345678901234567890123, "s": "} \" \\", "o": {"id": 1}}]"#);
    let expected = r#"{"z":1e400,"id":12345678901234567890123,"s":"} \" \\","o":{"id":1}}"#;
    assert_eq!(result.objects["12345678901234567890123"], expected);
}

#[test]
fn malformed_json_stores_no_fragments() {
    for (file, keys, message) in [
        ("{\"id\":1}\n{\"id\":2,\"a\":\"b\n{\"id\":3}", &["1", "3"][..], "line 2: it ends within"),
        (
            "[{\"id\":1},{\"id\":2,\"n\":NaN},{\"id\":3}]",
            &["1", "3"],
            "record 2 (line 1): it is not valid",
        ),
        ("[{\"id\":1},\n{\"id\":2}", &["1", "2"], "no closing ]"),
        (
            "[{\"id\":1},\n{\"id\":2,\"a\":{\"id\":3}]",
            &["1"],
            "line 2: the object that begins here",
        ),
        ("[{\"id\":1},\n\"id\":2,\"a\":\n{\"id\":3}}]", &["1"], "line 2: a record must be"),
        ("{\"data\":[{\"id\":1}]}", &[], "jq .NAME"),
        ("{\"id\":null}\n{\"id\":{}}", &[], "a string or a number"),
    ] {
        assert_outcome(&records(file), false, keys, message);
    }
}

#[test]
fn oversized_record_is_refused_in_bounded_memory() {
    let huge = io::repeat(b'x').take((1 << 30) + 1).chain(&b"\n{\"key\":\"a\",\"text\":\"b\"}"[..]);
    let result = read(huge, None, Layout::Lines { bucket: Some("b".into()) });
    assert_outcome(&result, false, &["a"], "line 1: it is longer than 1 GiB");
    let endless = b"id,a\n1,2\n".chain(io::repeat(b','));
    assert_outcome(&read(endless, None, by_id()), false, &["1"], "the row on line 3 has more than");
}

#[test]
fn short_inputs_never_panic() {
    const ALPHABET: [&str; 8] = ["\"", ",", " ", "\r", "\n", "a", "}", "\u{feff}"];
    let mut files = vec![String::new()];
    for _ in 0..4 {
        files =
            files.iter().flat_map(|file| ALPHABET.map(|next| format!("{file}{next}"))).collect();
    }
    for file in files {
        let text = format!("{file}\n{file}");
        for (text, separator) in [(text.clone(), b','), (text.replace(',', "\t"), b'\t')] {
            for quoting in [Quoting::Doubled, Quoting::Escaped(b'a'), Quoting::None] {
                let mut rows = csv::Rows::new(text.as_bytes(), separator, quoting);
                while rows.next().expect("it is in memory").is_some() {}
            }
        }
        let text = format!("[{{{text}");
        let mut records = json::Splitter::new(text.as_bytes());
        while records.next().is_ok_and(|record| record.is_some()) {}
    }
}

#[test]
fn tsv_refuses_merged_rows_and_reads_them_without_quoting() {
    let titles = ["\"Untitled", "Song", "Remix 12\"", "\"Heroes\""];
    let rows = titles.iter().enumerate().map(|(id, title)| format!("{id}\t{title}\t1983"));
    let file = format!("id\ttitle\tyear\n{}", rows.collect::<Vec<_>>().join("\r\n"));
    assert_outcome(&records(file.clone()), false, &["3"], "--no-quotes");
    let syntax = Some(Syntax::Csv { separator: None, quoting: Quoting::None });
    let layout = Layout::Records { bucket: "b".into(), key_field: "id".to_owned(), syntax };
    let result = read(Cursor::new(file), None, layout);
    assert_outcome(&result, true, &["0", "1", "2", "3"], "");
    for (record, title) in result.objects.values().zip(titles) {
        let record: serde_json::Value = serde_json::from_str(record).expect("JSON");
        assert_eq!(record["title"], title);
    }
}

#[test]
fn record_beyond_memory_buffer_arrives_whole() {
    let long = format!(r#"{{"id":"1","text":"{:?}"}}"#, (0..40_000).collect::<Vec<_>>());
    for file in [format!("{long}\n{NOAH}"), format!("[{long},{NOAH}]")] {
        assert!(records(file).objects.values().eq([&long, NOAH]));
    }
}

#[test]
fn key_field_may_be_a_path() {
    let by = |path: &str, file: &'static str| {
        let layout =
            Layout::Records { bucket: "b".into(), key_field: path.to_owned(), syntax: None };
        read(Cursor::new(file), None, layout)
    };
    let dynamo = r#"{"Item":{"id":{"S":"7"},"city":{"S":"Oslo"}}}"#;
    assert_outcome(&by("Item.id.S", dynamo), true, &["7"], "");
    assert_eq!(by("Item.id.S", dynamo).objects["7"], dynamo);
    assert_outcome(&by("id", dynamo), false, &[], "write its path");
    let mongo = concat!(r#"{"_id":{"$oid":"65a1"}}"#, "\n", r#"{"_id":12}"#);
    assert_outcome(&by("_id.$oid", mongo), false, &["65a1"], "it has no field");
    assert_outcome(&by("_id", mongo), false, &["12"], "write --key-field '_id.$oid'");
    assert_outcome(&by("a.b", r#"{"a":{"b":1},"a.b":2}"#), true, &["2"], "");
    assert_outcome(&by("a.b.c", r#"{"a":{"x":1},"a.b":{"c":3}}"#), true, &["3"], "");
}

#[test]
fn row_that_the_file_cuts_off_is_refused() {
    assert_outcome(
        &records("id,balance,currency\n1,2500,EUR\n2,12"),
        false,
        &["1"],
        "line 3: the file ends",
    );
    assert_outcome(
        &records("id,balance,currency\n1,2500\n2,12,EUR"),
        true,
        &["1", "2"],
        "stored as empty",
    );
}

#[test]
fn escaped_quotes_are_read_with_the_flag_and_refused_without() {
    for (cell, text) in [
        (r#""{\"size\":5,\"on\":true}""#, r#"{"size":5,"on":true}"#),
        (r#""27\"""#, r#"27""#),
        ("\"cut \\\"\nhere\"", "cut \"\nhere"),
    ] {
        let file = format!("id,note,stock\n1,{cell},7\n2,plain,7\n");
        let refused = records(file.clone());
        assert!(!refused.is_success && refused.messages.contains("--escape"), "{refused:?}");
        assert!(refused.objects.keys().all(|key| key == "2"), "{refused:?}");
        assert_eq!(with_escape(file)["note"], text);
    }
    for (cell, text) in
        [(r#"\"a\" b"#, r#""a" b"#), (r#"5\" C:\dir\\"#, r#"5" C:\dir\"#), (r#""a\\""#, r"a\")]
    {
        assert_eq!(with_escape(format!("id,note,stock\n1,{cell},7\n"))["note"], text);
    }
    assert_outcome(&records("id,path\n1,\"C:\\\"\n2,b\n"), true, &["1", "2"], "");
}

fn with_escape(file: String) -> serde_json::Value {
    let syntax = Some(Syntax::Csv { separator: None, quoting: Quoting::Escaped(b'\\') });
    let layout = Layout::Records { bucket: "b".into(), key_field: "id".to_owned(), syntax };
    let result = read(Cursor::new(file), None, layout);
    assert!(result.is_success, "{result:?}");
    serde_json::from_str(&result.objects["1"]).expect("JSON")
}

#[test]
fn doubtful_line_is_refused() {
    let file = "{\"key\":\"sky\",\"value\":\"blue\"}\n{\"key\":\"sea\",\"text\":\"green\"}";
    let result = read(Cursor::new(file), None, Layout::Lines { bucket: Some("b".into()) });
    assert_outcome(&result, false, &["sea"], "--lenient");
}
