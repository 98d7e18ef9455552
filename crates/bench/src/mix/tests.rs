use super::*;

fn shares(text: &str) -> [usize; 3] {
    let mix: Mix = text.parse().expect("a mix");
    let count = |kind| (0..100).filter(|roll| mix.pick(*roll) == kind).count();
    [count(OperationKind::Put), count(OperationKind::Get), count(OperationKind::Modify)]
}

#[test]
fn ycsb_mixes_have_standard_ratios() {
    assert_eq!(shares("a"), [50, 50, 0]);
    assert_eq!(shares("b"), [5, 95, 0]);
    assert_eq!(shares("c"), [0, 100, 0]);
    assert_eq!(shares("f"), [0, 50, 50]);
    assert_eq!(shares("put"), [100, 0, 0]);
    assert_eq!(shares("get"), [0, 100, 0]);
    assert_eq!(shares("30/70"), [30, 70, 0]);
    assert_eq!(shares("load"), [100, 0, 0]);
}

#[test]
fn display_round_trips() {
    for text in ["a", "b", "c", "f", "put", "get", "load", "30/70"] {
        let mix: Mix = text.parse().expect("a mix");
        assert_eq!(mix.to_string().parse(), Ok(mix), "{text}");
    }
}

#[test]
fn parse_errors_explain_syntax() {
    for (text, expected) in [
        ("60/60", "add up to 100"),
        ("x", "a, b, c, f"),
        ("e", "not supported"),
        ("50/x", "PUTS/GETS"),
        ("300/-200", "PUTS/GETS"),
    ] {
        let error = text.parse::<Mix>().expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn mix_reports_reads_blind_puts_and_writes() {
    for (text, reads, blind_puts, writes) in [
        ("put", false, true, true),
        ("load", false, false, true),
        ("get", true, false, false),
        ("f", true, false, true),
        ("b", true, true, true),
    ] {
        let mix: Mix = text.parse().expect("a mix");
        assert_eq!(
            (mix.has_reads(), mix.has_blind_puts(), mix.has_writes()),
            (reads, blind_puts, writes)
        );
    }
}

#[test]
fn value_size_parses_number_or_range() {
    assert_eq!("100".parse(), Ok(ValueSize { min: 100, max: 100 }));
    assert_eq!("100-4000".parse(), Ok(ValueSize { min: 100, max: 4000 }));
    assert_eq!("1KB-4KiB".parse(), Ok(ValueSize { min: 1000, max: 4096 }));
    for text in ["", "1-", "-1", "9-1", "1x"] {
        assert!(text.parse::<ValueSize>().is_err(), "{text}");
    }
}
