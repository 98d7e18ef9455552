//! Checks that the nodes' estimates match observed staleness.

use clap::ValueEnum;
use stator_core::staleness::QuorumSetting;

use super::path::Path;
use super::study::{Row, Study};

fn study(path: Path, seed: u64, writes: u32) -> Study {
    Study { seed, nodes: 3, path, settings: QuorumSetting::common(3), writes }
}

fn rows_for(rows: &[Row], r: u8, w: u8) -> Vec<&Row> {
    rows.iter().filter(|row| (row.setting.r(), row.setting.w()) == (r, w)).collect()
}

#[test]
fn estimates_match_observations() {
    for &path in Path::value_variants() {
        let rows = study(path, 1, 600).run();
        for row in &rows {
            assert!(row.agrees(), "{row:?}");
            assert!(row.reads == 600, "{row:?}");
        }
        // Agreement is meaningful only if some reads are stale.
        for (r, w, min_stale) in [(1, 1, 0.3), (1, 2, 0.02), (2, 1, 0.02)] {
            let immediate = rows_for(&rows, r, w)[0];
            assert!(immediate.observed() > min_stale, "{immediate:?}");
        }
        for row in rows_for(&rows, 2, 2) {
            assert!(row.stale == 0 && row.estimated == 0.0, "{row:?}");
        }
    }
}

#[test]
fn estimates_match_in_larger_cluster() {
    let rows = Study { nodes: 6, ..study(Path::LogNormal, 2, 300) }.run();
    for row in &rows {
        assert!(row.agrees(), "{row:?}");
    }
    assert!(rows_for(&rows, 1, 1)[0].observed() > 0.1);
}

#[test]
fn seed_determines_results() {
    assert_eq!(study(Path::Pareto, 3, 20).run(), study(Path::Pareto, 3, 20).run());
    assert_ne!(study(Path::Pareto, 3, 20).run(), study(Path::Pareto, 4, 20).run());
}
