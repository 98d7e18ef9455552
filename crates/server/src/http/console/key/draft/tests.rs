use stator_core::time::{Stamp, WallTime};

use super::*;

fn draft(values: &[&str]) -> Draft {
    Draft::from_values(values.iter().map(|value| value.as_bytes()))
}

#[test]
fn union_keeps_elements_as_written() {
    let lists =
        [r#"[12345678901234567890123, 19.90, {"b": 1, "a": 2}]"#, r#"[19.9,{"b":1,"a":2}]"#];
    let expected = r#"[12345678901234567890123,19.90,{"b": 1, "a": 2},19.9]"#;
    assert_eq!(draft(&lists), Draft::Union(expected.to_owned()));
}

#[test]
fn union_keeps_repeated_elements() {
    assert_eq!(draft(&["[1,1,2]", "[1,2,2,2]"]).text(), "[1,1,2,2,2]");
}

#[test]
fn whitespace_in_strings_is_significant() {
    let lists = [r#"["a b", "\" c", ["\\", 1]]"#, r#"["ab","\"c",["\\",1]]"#];
    assert_eq!(draft(&lists).text(), r#"["a b","\" c",["\\", 1],"ab","\"c"]"#);
}

#[test]
fn only_lists_have_a_union() {
    assert_eq!(draft(&["[1]"]), Draft::Value("[1]".to_owned()));
    assert_eq!(draft(&["[1]", "tea"]), Draft::Siblings("[1]\ntea".to_owned()));
    assert_eq!(draft(&["[1]", "a\r\n"]), Draft::NotText);
}

fn version(written_at: u64, user: &[(&'static str, &'static str)], expiry: Option<u64>) -> Version {
    let metadata = Metadata {
        content_type: format!("text/{written_at}").into(),
        user: user.iter().map(|&(name, text)| (name.into(), text.into())).collect(),
        expires_at: expiry.map(WallTime::from_millis),
    };
    let stamp = Stamp::at(WallTime::from_millis(written_at));
    Version { etag: String::new(), stamp, value: Value { bytes: "v".into(), metadata } }
}

#[test]
fn merge_keeps_all_metadata_and_the_last_expiry() {
    let newer = || version(2, &[("a", "new"), ("c", "3")], Some(50));
    let older = version(1, &[("a", "old"), ("b", "2")], Some(70));
    let expected = version(2, &[("a", "new"), ("b", "2"), ("c", "3")], Some(70));
    assert_eq!(merged_metadata(&[newer(), older]), Some(expected.value.metadata));

    let permanent = merged_metadata(&[newer(), version(1, &[], None)]).expect("two versions");
    assert_eq!(permanent.expires_at, None);
    assert_eq!(merged_metadata(&[]), None);
}
