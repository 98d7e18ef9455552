//! Golden scripts (`crates/core/testscripts/*`), in which each command is followed by its output. Run the
//! tests with `UPDATE_SCRIPTS=1` to record the current behaviour, then review the diff.

mod batches;
mod collecting;
mod handoff;
mod healing;
mod invariants;
mod parking;
mod read_ahead;
mod rig;
mod script;
mod single_node;

use std::path::Path;

#[test]
fn golden_scripts_match() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts");
    let mut checked = 0;
    let mut paths: Vec<_> = std::fs::read_dir(&dir)
        .expect("the scripts' folder")
        .map(|entry| entry.expect("a script").path())
        .collect();
    paths.sort();
    for path in paths {
        let expected = std::fs::read_to_string(&path).expect("a readable script");
        let actual = script::run(&expected);
        if std::env::var_os("UPDATE_SCRIPTS").is_some() {
            std::fs::write(&path, &actual).expect("a writable script");
            continue;
        }
        checked += 1;
        assert_eq!(actual, expected, "{} has different output", path.display());
    }
    assert!(
        checked != 0,
        "no script in {} was compared (UPDATE_SCRIPTS only writes)",
        dir.display()
    );
}
