use super::*;

#[test]
fn symbolic_links_are_counted_and_not_followed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    std::fs::create_dir(folder.path().join("a")).expect("writable");
    std::fs::write(folder.path().join("a/b"), b"x").expect("writable");
    std::os::unix::fs::symlink("b", folder.path().join("a/link")).expect("writable");
    std::os::unix::fs::symlink("..", folder.path().join("a/loop")).expect("writable");
    let none = Gitignore::empty();
    let found = walk(folder.path(), &none).expect("a folder");
    assert_eq!(found.files, [folder.path().join("a/b")]);
    assert_eq!((found.symlinks, found.other, found.failures.len()), (2, 0, 0));
    assert!(walk(&folder.path().join("a/b"), &none).is_err());
}

#[test]
fn what_an_export_keeps_beside_its_objects_is_no_object() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let own = [manifest::NAME, manifest::PROPERTIES, ".stator-partial/.tmpX"];
    for file in own.into_iter().chain(["a/.stator-partial"]) {
        let path = folder.path().join(file);
        std::fs::create_dir_all(path.parent().expect("below the folder")).expect("writable");
        std::fs::write(path, b"x").expect("writable");
    }
    let found = walk(folder.path(), &Gitignore::empty()).expect("a folder");
    assert_eq!(found.files, [folder.path().join("a/.stator-partial")]);
    assert_eq!(found.excluded, 0);
}

#[test]
fn what_is_excluded_is_left_out_with_all_that_lies_below() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let files =
        ["keep.txt", "x.tmp", "a/x.tmp", "a/keep", "node_modules/b/c", "build/d", "a/build/e"];
    for file in files {
        let path = folder.path().join(file);
        std::fs::create_dir_all(path.parent().expect("below the folder")).expect("writable");
        std::fs::write(path, b"x").expect("writable");
    }
    let left = |patterns: &[&str]| {
        let patterns: Vec<String> = patterns.iter().map(|&pattern| pattern.to_owned()).collect();
        let excluded = excluded(folder.path(), &patterns).expect("patterns");
        let found = walk(folder.path(), &excluded).expect("a folder");
        let below = |file: &PathBuf| {
            file.strip_prefix(folder.path()).expect("below").to_str().expect("plain").to_owned()
        };
        let mut files: Vec<String> = found.files.iter().map(below).collect();
        files.sort();
        (files, found.excluded)
    };
    assert_eq!(left(&[]).0.len(), files.len());
    let (files, excluded) = left(&["*.tmp", "node_modules", "/build"]);
    assert_eq!(
        (files, excluded),
        (vec!["a/build/e".into(), "a/keep".into(), "keep.txt".into()], 4)
    );
    // A path as the shell completes it, relative to the current directory.
    let completed = folder.path().join("a/keep");
    assert!(!left(&[completed.to_str().expect("plain")]).0.contains(&"a/keep".to_owned()));
    assert!(!left(&["./a/keep"]).0.contains(&"a/keep".to_owned()));
}
