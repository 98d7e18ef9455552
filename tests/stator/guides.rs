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
    let root_pages = [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
        "clients/go/README.md",
        "clients/python/README.md",
        "clients/typescript/README.md",
        "crates/client/README.md",
        "examples/java/README.md",
        "packaging/README.md",
    ];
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

fn count_words(page: &Path) -> usize {
    read(page).split_whitespace().count()
}

#[test]
fn user_pages_stay_within_word_limit() {
    let max_words = |page: &Path| match page.to_str().expect("a plain path") {
        "docs/reference/commands.md" => None,
        "docs/reference/edge-cases.md" => Some(5000),
        name if name.starts_with("docs/internals") => None,
        name => (name == "README.md" || name.starts_with("docs")).then_some(3000),
    };
    let limits: Vec<_> =
        pages().into_keys().filter_map(|page| Some((max_words(&page)?, page))).collect();
    assert!(limits.len() >= 30, "only {} pages were found", limits.len());
    for (limit, page) in limits {
        assert!(count_words(&page) <= limit, "{} has more than {limit} words", page.display());
    }
}

#[test]
fn manual_and_reference_stay_short() {
    for (folder, limit) in [("docs", 25_000), ("docs/reference", 28_000)] {
        let pages = pages().into_keys().filter(|page| page.parent() == Some(Path::new(folder)));
        let words: usize = pages.map(|page| count_words(&page)).sum();
        assert!((1..=limit).contains(&words), "{folder} has {words} words, and may have {limit}");
    }
}

#[test]
fn every_alert_has_an_entry_in_troubleshooting() {
    let rules = read("ops/prometheus/alerts.yml");
    let alerts: Vec<_> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alerts.len() >= 30, "only {} alerts were found", alerts.len());
    let page = read("docs/troubleshooting.md");
    for alert in alerts {
        assert!(page.contains(&format!("`{alert}`")), "{alert} has no entry");
    }
}

/// Errors, alerts and deployment files point to the manual: `see "Users" in docs/security.md`.
#[test]
fn pointers_to_the_manual_resolve() {
    let pages = pages();
    let extensions = ["rs", "yml", "yaml", "cfg", "toml"];
    let folders = ["src", "crates", "ops", "packaging"].map(path);
    let sources = folders.iter().flat_map(|folder| extensions.map(|kind| files(folder, kind)));
    let mut pointer_count = 0;
    for source in sources.flatten() {
        let text = read(&source).replace("\\\"", "\"");
        for (start, _) in text.match_indices(" docs/") {
            let Some((name, _)) = text[start + 1..].split_once(".md") else { continue };
            let page = pages.get(Path::new(&format!("{name}.md")));
            let page = page.unwrap_or_else(|| panic!("{}: no page {name}", source.display()));
            let heading =
                text[..start].strip_suffix("\" in").and_then(|text| text.rsplit('"').next());
            let anchor = heading.map(|heading| heading.to_lowercase().replace(' ', "-"));
            let has_heading = anchor.is_none_or(|anchor| page.anchors.contains(&anchor));
            assert!(has_heading, "{}: {name} has no heading {heading:?}", source.display());
            pointer_count += 1;
        }
    }
    assert!(pointer_count >= 10, "only {pointer_count} pointers were found");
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
    let intro_pages = ["README.md", "docs/get-started.md", "docs/keys.md"].map(PathBuf::from);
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
