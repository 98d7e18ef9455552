use super::*;

#[test]
fn symbolic_links_are_counted_and_not_followed() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    std::fs::create_dir(dir.path().join("a")).expect("writable");
    std::fs::write(dir.path().join("a/b"), b"x").expect("writable");
    std::os::unix::fs::symlink("b", dir.path().join("a/link")).expect("writable");
    std::os::unix::fs::symlink("..", dir.path().join("a/loop")).expect("writable");
    let no_excludes = Gitignore::empty();
    let scan = walk(dir.path(), &no_excludes).expect("a folder");
    assert_eq!(scan.files, [dir.path().join("a/b")]);
    assert_eq!((scan.left_out.symlinks, scan.left_out.other_files, scan.failures.len()), (2, 0, 0));
    assert!(walk(&dir.path().join("a/b"), &no_excludes).is_err());
}

#[test]
fn export_metadata_files_are_skipped() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let metadata_files =
        [manifest::MANIFEST_FILE, manifest::PROPERTIES_FILE, ".stator-partial/.tmpX"];
    for file in metadata_files.into_iter().chain(["a/.stator-partial"]) {
        let path = dir.path().join(file);
        std::fs::create_dir_all(path.parent().expect("below the folder")).expect("writable");
        std::fs::write(path, b"x").expect("writable");
    }
    let scan = walk(dir.path(), &Gitignore::empty()).expect("a folder");
    assert_eq!(scan.files, [dir.path().join("a/.stator-partial")]);
    assert_eq!(scan.left_out.excluded, 0);
}

#[test]
fn excludes_skip_whole_subtrees() {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let files =
        ["keep.txt", "x.tmp", "a/x.tmp", "a/keep", "node_modules/b/c", "build/d", "a/build/e"];
    for file in files {
        let path = dir.path().join(file);
        std::fs::create_dir_all(path.parent().expect("below the folder")).expect("writable");
        std::fs::write(path, b"x").expect("writable");
    }
    let remaining = |patterns: &[&str]| {
        let patterns: Vec<String> = patterns.iter().map(|&pattern| pattern.to_owned()).collect();
        let excludes = compile_excludes(dir.path(), &patterns).expect("patterns");
        let scan = walk(dir.path(), &excludes).expect("a folder");
        let relative = |file: &PathBuf| {
            file.strip_prefix(dir.path()).expect("below").to_str().expect("plain").to_owned()
        };
        let mut files: Vec<String> = scan.files.iter().map(relative).collect();
        files.sort();
        (files, scan.left_out.excluded)
    };
    assert_eq!(remaining(&[]).0.len(), files.len());
    let (files, excluded) = remaining(&["*.tmp", "node_modules", "/build"]);
    assert_eq!(
        (files, excluded),
        (vec!["a/build/e".into(), "a/keep".into(), "keep.txt".into()], 4)
    );
    // A path as the shell completes it, relative to the current directory.
    let completed = dir.path().join("a/keep");
    assert!(!remaining(&[completed.to_str().expect("plain")]).0.contains(&"a/keep".to_owned()));
    assert!(!remaining(&["./a/keep"]).0.contains(&"a/keep".to_owned()));
}
