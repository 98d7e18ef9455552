//! Checks the guides: links resolve, the binary accepts every command, and the examples produce the results
//! stated in their comments.
//!
//! Shell blocks (`sh`) run line by line against a real cluster. `console` and indented blocks start processes
//! or need user input, so only the syntax of their `stator` commands is checked, except in [`first_steps`].

mod first_steps;
mod markdown;
mod references;
mod rust;
mod session;
mod shell;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::architecture::files;
use crate::harness::{Cluster, path, read, run, stator, stderr};
use markdown::Page;
use session::Session;

/// All documents, keyed by their path relative to the repository root.
fn pages() -> BTreeMap<PathBuf, Page> {
    let root_pages = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"];
    let doc_pages = files(&path("docs"), "md");
    let relative = |file: PathBuf| file.strip_prefix(path("")).expect("below the root").to_owned();
    let pages =
        root_pages.map(PathBuf::from).into_iter().chain(doc_pages.into_iter().map(relative));
    pages.map(|page| (page.clone(), Page::parse(&read(page)))).collect()
}

/// Resolves a relative link in the page `from`, normalising `..`.
fn resolve_link(from: &Path, link: &str) -> PathBuf {
    let mut path = from.parent().unwrap_or(Path::new("")).to_owned();
    for part in Path::new(link) {
        if part == ".." {
            path.pop();
        } else if part != "." {
            path.push(part);
        }
    }
    path
}

/// Returns the reason if a link is broken.
fn link_error(pages: &BTreeMap<PathBuf, Page>, from: &Path, link: &str) -> Option<String> {
    if link.starts_with("https://") || link.starts_with("http://") {
        return None;
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { resolve_link(from, file) };
    if !path(&target).exists() {
        return Some(format!("{} does not exist", target.display()));
    }
    let has_anchor = pages.get(&target).is_none_or(|page| page.anchors.contains(anchor));
    (!anchor.is_empty() && !has_anchor)
        .then(|| format!("{} has no heading #{anchor}", target.display()))
}

#[test]
fn all_links_resolve() {
    let pages = pages();
    let mut errors = vec![];
    let mut link_count = 0;
    for (path, page) in &pages {
        for link in &page.links {
            link_count += 1;
            let reason = link_error(&pages, path, link);
            errors.extend(reason.map(|reason| format!("{}: {link}: {reason}", path.display())));
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(link_count >= 80, "only {link_count} links were found");
}

/// mdBook silently omits pages that its summary doesn't list.
#[test]
fn summary_lists_every_page() {
    let pages = pages();
    let summary = Path::new("docs/SUMMARY.md");
    let listed_pages: Vec<PathBuf> =
        pages[summary].links.iter().map(|link| resolve_link(summary, link)).collect();
    let is_missing = |path: &&PathBuf| {
        path.starts_with("docs") && *path != summary && !listed_pages.contains(path)
    };
    let missing: Vec<_> = pages.keys().filter(is_missing).collect();
    assert!(missing.is_empty(), "docs/SUMMARY.md does not name {missing:?}");
}

#[test]
fn user_pages_stay_within_word_limit() {
    const MAX_WORDS: usize = 3000;
    const GENERATED: &str = "docs/reference";
    let is_for_users = |page: &PathBuf| {
        let is_exempt = page.starts_with("docs/internals") || page.starts_with(GENERATED);
        page == Path::new("README.md") || page.starts_with("docs") && !is_exempt
    };
    let words = |page: PathBuf| (read(&page).split_whitespace().count(), page);
    let mut word_counts: Vec<_> = pages().into_keys().filter(is_for_users).map(words).collect();
    assert!(word_counts.len() >= 30, "only {} pages were found", word_counts.len());
    word_counts.retain(|(words, _)| *words > MAX_WORDS);
    assert!(
        word_counts.is_empty(),
        "split these pages of more than {MAX_WORDS} words: {word_counts:?}"
    );
}

/// Detects unknown commands, flags and values, but not missing arguments, since clap handles `--help` before
/// checking those.
#[test]
fn documented_commands_parse() {
    let mut errors = vec![];
    let mut command_count = 0;
    for (path, page) in pages() {
        for words in page.commands() {
            command_count += 1;
            // Insert `--help` before any `--`, after which it would be parsed as a value.
            let flags_end = words.iter().position(|word| word == "--").unwrap_or(words.len());
            let mut command = stator(&[]);
            command.args(&words[..flags_end]).arg("--help").args(&words[flags_end..]);
            let output = run(command);
            if !output.status.success() {
                let line = words.join(" ");
                errors.push(format!("{}: stator {line}\n{}", path.display(), stderr(&output)));
            }
        }
    }
    assert!(errors.is_empty(), "{}", errors.join("\n"));
    assert!(command_count >= 80, "only {command_count} commands were found");
}

#[test]
fn examples_produce_documented_results() {
    let cluster = Cluster::three();
    let mut session = Session::new(&cluster);
    let pages = pages();
    // Run the pages in reading order, since later ones rely on data from earlier ones.
    let intro_pages = ["README.md", "docs/get-started.md", "docs/using.md"].map(PathBuf::from);
    let others = pages.keys().filter(|path| !intro_pages.contains(path));
    for path in intro_pages.iter().chain(others) {
        for line in pages[path].lines_in("sh") {
            session
                .execute(&line)
                .unwrap_or_else(|reason| panic!("{}: {line}\n{reason}", path.display()));
        }
    }
    assert!(session.request_count() >= 40, "only {} requests were found", session.request_count());
}
