//! Checks that the files and tests mentioned in the docs exist.

use std::path::{Path, PathBuf};

use crate::harness::{path, read};

/// The spans enclosed in backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The code spans that are repository paths.
fn paths(text: &str) -> Vec<&str> {
    let is_path = |word: &&str| {
        const ROOT_DIRS: [&str; 6] = ["crates/", "src/", "docs/", "tests/", "packaging/", "ops/"];
        ROOT_DIRS.iter().any(|dir| word.starts_with(dir)) && !word.contains([' ', '{', '*'])
    };
    code_spans(text).filter(is_path).collect()
}

/// The code spans that look like names of tests or golden scripts: long and in snake case.
fn test_names(text: &str) -> Vec<&str> {
    let is_name = |word: &&str| {
        word.len() > 14
            && word.contains('_')
            && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
    };
    code_spans(text).filter(is_name).collect()
}

/// Lists the files with `extension` under `dir`, skipping build output and hidden files.
pub(crate) fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let is_source = |entry: &walkdir::DirEntry| {
        let name = entry.file_name().to_string_lossy();
        entry.depth() == 0 || name != "target" && !name.starts_with('.')
    };
    let entries = walkdir::WalkDir::new(dir).into_iter().filter_entry(is_source);
    let paths = entries.map(|entry| entry.expect("the folder can be read").into_path());
    paths.filter(|path| path.extension().is_some_and(|actual| actual == extension)).collect()
}

#[test]
fn documented_paths_exist() {
    let documents = files(&path(""), "md");
    assert!(documents.len() > 30, "only {} documents were found", documents.len());
    for document in documents {
        let text = read(&document);
        let missing: Vec<_> =
            paths(&text).into_iter().filter(|reference| !path(reference).exists()).collect();
        assert!(missing.is_empty(), "{} mentions missing paths: {missing:?}", document.display());
    }
}

#[test]
fn tests_cited_by_internals_exist() {
    let source_files = ["crates", "tests"].map(|dir| files(&path(dir), "rs"));
    let sources: String = source_files.into_iter().flatten().map(read).collect();
    let scripts = path("crates/core/testscripts");
    for (name, min_count) in [("rules", 40), ("traps", 40), ("guarantees", 20)] {
        let document = format!("docs/internals/{name}.md");
        let text = read(&document);
        let cited = test_names(&text);
        assert!(cited.len() >= min_count, "only {} tests are named in {document}", cited.len());
        let is_missing = |name: &&&str| {
            !sources.contains(&format!("fn {name}(")) && !scripts.join(name).exists()
        };
        let missing: Vec<_> = cited.iter().filter(is_missing).collect();
        assert!(missing.is_empty(), "{document} names tests that are not there: {missing:?}");
    }
}

/// Extracts the names from `the trap "…"` and `the traps "…" and "…"`, even across line breaks.
fn cited_traps(source: &str) -> Vec<String> {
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
fn cited_traps_are_documented() {
    let document = read("docs/internals/traps.md");
    let cited: Vec<String> = files(&path("crates"), "rs")
        .into_iter()
        .flat_map(|file| cited_traps(&read(file)))
        .collect();
    assert!(cited.len() >= 10, "{cited:?}");
    let missing: Vec<_> = cited.iter().filter(|trap| !document.contains(*trap)).collect();
    assert!(missing.is_empty(), "docs/internals/traps.md does not describe {missing:?}");
}

#[test]
fn extracts_only_code_spans() {
    let text = "see `crates/core/src/lib.rs` and `src/main.rs`, `other/x`, `src/{a,b}.rs`, src/no";
    assert_eq!(paths(text), ["crates/core/src/lib.rs", "src/main.rs"]);
    let text = "`max_siblings`, `a_test_that_tells_a_story` and a_name_without_backticks";
    assert_eq!(test_names(text), ["a_test_that_tells_a_story"]);
}
