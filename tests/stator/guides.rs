//! The guides tell the truth: links lead somewhere, commands are ones that the binary takes, and the
//! examples do what stands behind them.
//!
//! Shell blocks (`sh`) are carried out line by line against a real cluster; `console` and indented
//! ones start processes or need a person, so only their `stator` commands are looked at, except in
//! [`first_steps`].

mod first_steps;
mod markdown;
mod references;
mod rust;
mod session;
mod shell;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::architecture::files;
use crate::harness::{Cluster, path, read, run, stator, stderr, undisturbed};
use markdown::Page;
use session::Session;

/// All documents, by their path from the root.
fn pages() -> BTreeMap<PathBuf, Page> {
    let of_root = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"];
    let of_docs = files(&path("docs"), "md");
    let below = |file: PathBuf| file.strip_prefix(path("")).expect("below the root").to_owned();
    let pages = of_root.map(PathBuf::from).into_iter().chain(of_docs.into_iter().map(below));
    pages.map(|page| (page.clone(), Page::parse(&read(page)))).collect()
}

/// What a link that stands in `from` leads to, without `..`.
fn target(from: &Path, link: &str) -> PathBuf {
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

/// Why a link leads nowhere.
fn broken(pages: &BTreeMap<PathBuf, Page>, from: &Path, link: &str) -> Option<String> {
    if link.starts_with("https://") || link.starts_with("http://") {
        return None;
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let to = if file.is_empty() { from.to_owned() } else { target(from, file) };
    if !path(&to).exists() {
        return Some(format!("{} is not there", to.display()));
    }
    let known = pages.get(&to).is_none_or(|page| page.anchors.contains(anchor));
    (!anchor.is_empty() && !known).then(|| format!("{} has no heading #{anchor}", to.display()))
}

#[test]
fn every_link_in_the_documents_leads_somewhere() {
    let pages = pages();
    let mut wrong = vec![];
    let mut followed = 0;
    for (path, page) in &pages {
        for link in &page.links {
            followed += 1;
            let why = broken(&pages, path, link);
            wrong.extend(why.map(|why| format!("{}: {link}: {why}", path.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(followed >= 80, "only {followed} links were found");
}

/// mdBook leaves out, without a word, what its summary does not name.
#[test]
fn the_book_has_every_page() {
    let pages = pages();
    let summary = Path::new("docs/SUMMARY.md");
    let named: Vec<PathBuf> =
        pages[summary].links.iter().map(|link| target(summary, link)).collect();
    let is_left_out =
        |path: &&PathBuf| path.starts_with("docs") && *path != summary && !named.contains(path);
    let left_out: Vec<_> = pages.keys().filter(is_left_out).collect();
    assert!(left_out.is_empty(), "docs/SUMMARY.md does not name {left_out:?}");
}

#[test]
fn no_page_of_the_users_book_is_too_long() {
    const MAX_WORDS: usize = 3000;
    const GENERATED: &str = "docs/reference";
    let is_for_users = |page: &PathBuf| {
        let is_exempt = page.starts_with("docs/internals") || page.starts_with(GENERATED);
        page == Path::new("README.md") || page.starts_with("docs") && !is_exempt
    };
    let words = |page: PathBuf| (read(&page).split_whitespace().count(), page);
    let mut counted: Vec<_> = pages().into_keys().filter(is_for_users).map(words).collect();
    assert!(counted.len() >= 30, "only {} pages were found", counted.len());
    counted.retain(|(words, _)| *words > MAX_WORDS);
    assert!(counted.is_empty(), "split these pages of more than {MAX_WORDS} words: {counted:?}");
}

/// Unknown commands, flags and values are found; arguments that are missing are not, since `--help`
/// comes before those are counted.
#[test]
fn every_stator_command_in_the_documents_is_one_that_the_binary_takes() {
    let mut wrong = vec![];
    let mut asked = 0;
    for (path, page) in pages() {
        for words in page.commands() {
            asked += 1;
            // Behind `--` it would be a value.
            let flags = words.iter().position(|word| word == "--").unwrap_or(words.len());
            let mut command = stator(&[]);
            command.args(&words[..flags]).arg("--help").args(&words[flags..]);
            let output = run(command);
            if !output.status.success() {
                let line = words.join(" ");
                wrong.push(format!("{}: stator {line}\n{}", path.display(), stderr(&output)));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(asked >= 80, "only {asked} commands were found");
}

#[test]
fn the_examples_do_what_stands_behind_them() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let mut session = Session::new(&cluster);
        let pages = pages();
        // In the order in which they are read: pages begin with what those before them left.
        let first = ["README.md", "docs/get-started.md", "docs/using.md"].map(PathBuf::from);
        let others = pages.keys().filter(|path| !first.contains(path));
        for path in first.iter().chain(others) {
            for line in pages[path].lines_in("sh") {
                session
                    .execute(&line)
                    .unwrap_or_else(|why| panic!("{}: {line}\n{why}", path.display()));
            }
        }
        assert!(session.requests() >= 40, "only {} requests were found", session.requests());
    });
}
