use super::*;

fn diff(old: &str, new: &str) -> Update {
    let read = |text: &str| json::read(text.as_bytes()).expect("a typed value");
    difference(&read(old), &read(new))
}

#[test]
fn update_names_only_changed_members() {
    for (old, new, expected) in [
        (r#"["a","b"]"#, r#"["b","c"]"#, r#"{"insert":["c"],"remove":["a"]}"#),
        (
            r#"{"$scores":{"a":1,"b":2,"c":3}}"#,
            r#"{"$scores":{"a":1,"b":2.5}}"#,
            r#"{"scores":{"b":2.5,"c":null}}"#,
        ),
        (
            r#"{"city":"Oslo","visits":7,"tags":["a"],"home":{"x":1,"y":2},"gone":true}"#,
            r#"{"city":"Rome","visits":7,"tags":["a","b"],"home":{"x":1,"y":3},"new":["n"]}"#,
            r#"{"fields":{"city":"Rome","tags":{"insert":["b"]},"home":{"fields":{"y":3}},"gone":null,"new":["n"]}}"#,
        ),
    ] {
        assert_eq!(Ok(diff(old, new)), json::read_update(expected.as_bytes()), "{new}");
    }
}

#[test]
fn only_different_changes_of_one_member_conflict() {
    let shown = r#"{"a":1,"tags":["x"],"home":{"x":1,"y":1}}"#;
    let ours = diff(shown, r#"{"a":2,"tags":["x","y"],"home":{"x":2,"y":1},"new":1}"#);
    for (current, expected) in [
        (shown, &[][..]),
        (r#"{"a":2,"tags":["z"],"home":{"x":1,"y":5},"other":1}"#, &[]),
        (r#"{"a":3,"tags":["x"],"home":{"x":1,"y":1}}"#, &["a"]),
        (r#"{"a":1,"home":{"x":3,"y":1},"new":2}"#, &["home", "new", "tags"]),
    ] {
        assert_eq!(conflicts(&ours, &diff(shown, current)), expected, "{current}");
    }
}
