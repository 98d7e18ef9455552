//! Checks module layering. There must be no dependency cycles among a crate's top-level modules or within the
//! HTTP API, and each core module may use only the modules declared before it in `lib.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::architecture::files;
use crate::harness::{path, read};

type Dependencies = BTreeMap<String, BTreeSet<String>>;

/// Reads a source file, stripping comments and the trailing test module.
fn read_code(file: &Path) -> String {
    let text = read(file);
    let (code, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
    code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect()
}

/// Returns the path segments that follow `prefix` in `code`, including those in brace groups.
fn segments_after(code: &str, prefix: &str) -> BTreeSet<String> {
    let is_ident_char = |c: char| c.is_alphanumeric() || c == '_';
    let leading_ident = |text: &str| -> String {
        text.trim_start().chars().take_while(|&c| is_ident_char(c)).collect()
    };
    let matches =
        code.match_indices(prefix).filter(|(index, _)| !code[..*index].ends_with(is_ident_char));
    let paths = matches.map(|(index, prefix)| &code[index + prefix.len()..]);
    paths
        .flat_map(|path| match path.strip_prefix('{') {
            Some(list) => split_group(list).into_iter().map(leading_ident).collect(),
            None => vec![leading_ident(path)],
        })
        .collect()
}

/// Splits a brace group at its top-level commas, up to the closing brace.
fn split_group(list: &str) -> Vec<&str> {
    let (mut items, mut depth, mut start) = (Vec::new(), 0, 0);
    for (index, c) in list.char_indices() {
        if depth == 0 && matches!(c, ',' | '}') {
            items.push(&list[start..index]);
            start = index + 1;
        }
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            _ => {}
        }
    }
    items
}

/// Builds the dependency graph of the modules in `root`, whose module path is `prefix`.
fn dependencies(root: &Path, prefix: &str) -> Dependencies {
    let mut graph = Dependencies::new();
    for file in files(root, "rs") {
        let path = file.strip_prefix(root).expect("below the root").with_extension("");
        let mut parts = path.iter().map(|part| part.to_str().expect("a plain name").to_owned());
        let module = parts.next().expect("a name");
        if ["lib", "main"].contains(&&*module) || parts.any(|part| part == "tests") {
            continue;
        }
        graph.entry(module).or_default().extend(segments_after(&read_code(&file), prefix));
    }
    let modules: BTreeSet<String> = graph.keys().cloned().collect();
    for (module, deps) in &mut graph {
        deps.retain(|name| name != module && modules.contains(name));
    }
    graph
}

/// Returns the modules that are part of a cycle or depend on one.
fn cyclic_modules(mut graph: Dependencies) -> Vec<String> {
    loop {
        let leaves: Vec<String> = graph
            .iter()
            .filter(|(_, deps)| deps.is_empty())
            .map(|(name, _)| name.clone())
            .collect();
        if leaves.is_empty() {
            return graph.into_keys().collect();
        }
        graph.retain(|name, _| !leaves.contains(name));
        for deps in graph.values_mut() {
            deps.retain(|name| !leaves.contains(name));
        }
    }
}

#[test]
fn crate_modules_are_acyclic() {
    let crates = std::fs::read_dir(path("crates")).expect("a folder of crates");
    let crates = crates.map(|entry| entry.expect("an entry").path());
    for dir in crates.chain([path("")]) {
        let graph = dependencies(&dir.join("src"), "crate::");
        assert!(graph.len() > 2, "{} has modules", dir.display());
        let cyclic = cyclic_modules(graph);
        assert!(cyclic.is_empty(), "{}: {cyclic:?} depend on each other", dir.display());
    }
}

#[test]
fn http_modules_are_acyclic() {
    let graph = dependencies(&path("crates/server/src/http"), "crate::http::");
    assert!(graph["router"].contains("kv"), "paths are found");
    assert_eq!(cyclic_modules(graph), Vec::<String>::new());
}

#[test]
fn core_modules_use_only_earlier_modules() {
    let dir = path("crates/core/src");
    let text = read("crates/core/src/lib.rs");
    let order: Vec<&str> =
        text.lines().filter_map(|line| line.strip_prefix("pub mod ")?.strip_suffix(';')).collect();
    let position = |module: &str| order.iter().position(|name| *name == module);
    let graph = dependencies(&dir, "crate::");
    assert_eq!(graph.len(), order.len(), "lib.rs names every module");
    for (module, deps) in &graph {
        let later_modules: Vec<_> =
            deps.iter().filter(|name| position(name) > position(module)).collect();
        assert!(
            later_modules.is_empty(),
            "{module} uses {later_modules:?}, which lib.rs names after it"
        );
    }
}

#[test]
fn parses_paths_and_detects_cycles() {
    let code = "use crate::{a::X, b::{Y, z}, c};use crate::d::{e, f}; crate::g::h() mycrate::i";
    let segments: Vec<String> = segments_after(code, "crate::").into_iter().collect();
    assert_eq!(segments, ["a", "b", "c", "d", "g"]);
    let cyclic = |pairs: &[(&str, &str)]| {
        let mut graph = Dependencies::new();
        for (module, dep) in pairs {
            graph.entry((*dep).to_owned()).or_default();
            graph.entry((*module).to_owned()).or_default().insert((*dep).to_owned());
        }
        cyclic_modules(graph)
    };
    assert_eq!(cyclic(&[("a", "b"), ("b", "c")]), Vec::<String>::new());
    assert_eq!(cyclic(&[("a", "b"), ("b", "c"), ("c", "b")]), ["a", "b", "c"]);
}

/// A component with its own state should be a separate type, not another `impl` block on `Shard` or
/// `Replica`.
#[test]
fn shard_and_replica_methods_stay_in_few_files() {
    const MAX_FILES: usize = 10;
    for header in ["impl Shard {", "impl Replica {"] {
        let mut sources = files(&path("crates/core"), "rs");
        sources.retain(|file| read(file).contains(header));
        assert!((1..=MAX_FILES).contains(&sources.len()), "{header} is in {sources:#?}");
    }
}
