//! Command-line tests of the studies.

use std::process::Command;

#[test]
fn detect_is_deterministic_across_processes() {
    let detect = |seeds: &str| {
        let output = Command::new(env!("CARGO_BIN_EXE_stator-studies"))
            .args(["detect", "--minutes", "2", "--deaths", "1", "--phi", "3,8", "--json"])
            .args(["--delays", "pareto", "--lost", "0,1", "--seeds", seeds])
            .output()
            .expect("the binary was built for this test");
        (output.status.success(), String::from_utf8(output.stdout).expect("it prints text"))
    };
    let (success, stdout) = detect("0..1");
    assert!(success, "{stdout}");
    // One line for each combination of two loss rates and two thresholds.
    assert_eq!(stdout.lines().count(), 4, "{stdout}");
    assert!(stdout.lines().all(|line| line.contains("\"mistakes_per_peer_hour\":")), "{stdout}");
    assert_eq!((true, stdout.clone()), detect("0..1"));
    assert_ne!(stdout, detect("1..2").1);
}
