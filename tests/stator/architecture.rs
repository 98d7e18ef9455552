//! The documents tell the truth: the files and tests that they name exist.

use std::path::{Path, PathBuf};

use crate::harness::{path, read};

/// Texts in backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Texts in backticks that are paths of this repository.
fn paths(text: &str) -> Vec<&str> {
    let is_path = |word: &&str| {
        const TOPS: [&str; 6] = ["crates/", "src/", "docs/", "tests/", "packaging/", "ops/"];
        TOPS.iter().any(|top| word.starts_with(top)) && !word.contains([' ', '{', '*'])
    };
    quoted(text).filter(is_path).collect()
}

/// Texts in backticks that can only be names of tests or golden scripts: long, of small letters.
fn test_names(text: &str) -> Vec<&str> {
    let is_name = |word: &&str| {
        word.len() > 14
            && word.contains('_')
            && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    quoted(text).filter(is_name).collect()
}

/// Files with this extension; what was built, and what is hidden, is left out.
pub(crate) fn files(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let is_ours = |entry: &walkdir::DirEntry| {
        let name = entry.file_name().to_string_lossy();
        entry.depth() == 0 || name != "target" && !name.starts_with('.')
    };
    let entries = walkdir::WalkDir::new(folder).into_iter().filter_entry(is_ours);
    let paths = entries.map(|entry| entry.expect("the folder can be read").into_path());
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

#[test]
fn every_path_named_in_the_documents_exists() {
    let documents = files(&path(""), "md");
    assert!(documents.len() > 30, "only {} documents were found", documents.len());
    for document in documents {
        let text = read(&document);
        let missing: Vec<_> =
            paths(&text).into_iter().filter(|named| !path(named).exists()).collect();
        assert!(missing.is_empty(), "{} names what is not there: {missing:?}", document.display());
    }
}

#[test]
fn every_test_named_beside_a_rule_or_a_trap_exists() {
    let folders = ["crates", "tests"].map(|folder| files(&path(folder), "rs"));
    let sources: String = folders.into_iter().flatten().map(read).collect();
    let scripts = path("crates/core/testscripts");
    for document in ["docs/internals/rules.md", "docs/internals/traps.md"] {
        let text = read(document);
        let named = test_names(&text);
        assert!(named.len() >= 40, "only {} tests are named in {document}", named.len());
        let is_missing = |name: &&&str| {
            !sources.contains(&format!("fn {name}(")) && !scripts.join(name).exists()
        };
        let missing: Vec<_> = named.iter().filter(is_missing).collect();
        assert!(missing.is_empty(), "{document} names tests that are not there: {missing:?}");
    }
}

/// The names behind `the trap "…"` and `the traps "…" and "…"`, however lines are broken.
fn traps(source: &str) -> Vec<String> {
    let lines = source.lines().map(|line| line.trim_start().trim_start_matches(['/', '!', ' ']));
    let text = lines.collect::<Vec<_>>().join(" ");
    let lists = text.split(" trap").filter_map(|rest| {
        let list = rest.strip_prefix('s').unwrap_or(rest).strip_prefix(" \"")?;
        let parts: Vec<&str> = list.split('"').collect();
        let more = parts[1..].chunks(2).take_while(|more| more[0] == " and ");
        Some([&parts[..1], &more.map(|more| more[1]).collect::<Vec<_>>()].concat())
    });
    lists.flatten().map(str::to_owned).collect()
}

#[test]
fn every_trap_that_the_code_cites_is_described() {
    let described = read("docs/internals/traps.md");
    let cited: Vec<String> =
        files(&path("crates"), "rs").into_iter().flat_map(|file| traps(&read(file))).collect();
    assert!(cited.len() >= 10, "{cited:?}");
    let missing: Vec<_> = cited.iter().filter(|trap| !described.contains(*trap)).collect();
    assert!(missing.is_empty(), "docs/internals/traps.md does not describe {missing:?}");
}

#[test]
fn only_texts_in_backticks_count() {
    let text = "see `crates/core/src/lib.rs` and `src/main.rs`, `other/x`, `src/{a,b}.rs`, src/no";
    assert_eq!(paths(text), ["crates/core/src/lib.rs", "src/main.rs"]);
    let text = "`max_siblings`, `a_test_that_tells_a_story` and a_name_without_backticks";
    assert_eq!(test_names(text), ["a_test_that_tells_a_story"]);
}
