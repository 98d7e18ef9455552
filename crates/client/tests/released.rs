//! Checks that programs written against a released version of the client still compile.

#[path = "released/c45f1c99.rs"]
#[rustfmt::skip]
mod c45f1c99;

use std::fs;
use std::path::Path;

/// Reads all source files under `dir`.
fn sources(dir: &Path) -> Vec<String> {
    let paths = fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("a file").path());
    let read = |path: std::path::PathBuf| {
        if path.is_dir() { sources(&path) } else { vec![fs::read_to_string(path).expect("text")] }
    };
    paths.flat_map(read).collect()
}

/// Adding a field or variant to an exhaustive type would break downstream struct literals and matches.
#[test]
fn new_public_types_are_non_exhaustive() {
    let released = include_str!("released/c45f1c99.rs");
    let released: Vec<&str> = released.split(|c: char| !c.is_alphanumeric()).collect();
    let (mut new_types, mut exhaustive) = (Vec::new(), Vec::new());
    for source in sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src")) {
        let lines: Vec<&str> = source.lines().collect();
        for (index, line) in lines.iter().enumerate() {
            let Some(rest) = line.strip_prefix("pub struct ").or(line.strip_prefix("pub enum "))
            else {
                continue;
            };
            let name: String = rest.chars().take_while(char::is_ascii_alphanumeric).collect();
            if released.contains(&name.as_str()) {
                continue;
            }
            let mut attributes = lines[..index].iter().rev().take_while(|line| !line.is_empty());
            if !attributes.any(|line| *line == "#[non_exhaustive]") {
                exhaustive.push(name.clone());
            }
            new_types.push(name);
        }
    }
    assert!(
        new_types.contains(&"NodeReport".to_owned()),
        "the search has missed a type: {new_types:?}"
    );
    assert!(exhaustive.is_empty(), "mark these as #[non_exhaustive]: {exhaustive:?}");
}
