//! A minimal shell parser for the commands in the docs.

use std::collections::BTreeMap;

/// Variables that have been set.
pub(super) type Variables = BTreeMap<String, String>;

/// A parsed shell line: its words and its trailing comment.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Line {
    pub(super) words: Vec<String>,
    pub(super) comment: String,
}

/// Splits a line into words like a shell: quotes group words, `$NAME` expands except in single quotes, and a
/// word starting with `#` starts a comment.
pub(super) fn parse_line(text: &str, variables: &Variables) -> Line {
    let mut line = Line::default();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('#', None) if word.is_none() => {
                let rest: String = chars.collect();
                rest.trim().clone_into(&mut line.comment);
                break;
            }
            (' ', None) => line.words.extend(word.take()),
            ('\'' | '"', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (_, Some(open)) if c == open => quote = None,
            ('$', None | Some('"')) => {
                let mut name = String::new();
                while let Some(c) = chars.next_if(char::is_ascii_alphanumeric) {
                    name.push(c);
                }
                let value = variables.get(&name).cloned();
                word.get_or_insert_default().push_str(&value.unwrap_or(format!("${name}")));
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    line.words.extend(word);
    line
}

/// Extracts the arguments of every `stator` command on a line.
pub(super) fn stator_commands(text: &str) -> Vec<Vec<String>> {
    let text = text.strip_prefix("$ ").unwrap_or(text);
    let words = parse_line(text, &Variables::new()).words;
    let is_separator =
        |word: &String| matches!(word.as_str(), "&&" | "&" | "|" | ";") || word.starts_with('>');
    let mut commands = vec![];
    for command in words.split(is_separator) {
        let assignments = command.iter().take_while(|word| word.contains('=')).count();
        let [name, arguments @ ..] = &command[assignments..] else { continue };
        if name == "stator" && !arguments.is_empty() {
            commands.push(fill_placeholders(arguments));
        }
    }
    commands
}

/// Replaces the docs' placeholders: `V` stands for a plan's version, and a trailing `…` for further
/// arguments.
fn fill_placeholders(arguments: &[String]) -> Vec<String> {
    let value = |word: &String| if word == "V" { "7".to_owned() } else { word.clone() };
    let mut words: Vec<String> = arguments.iter().map(value).collect();
    let [.., before, last] = &words[..] else { return words };
    if last == "…" && !before.starts_with('-') {
        words.pop();
    }
    words
}

#[test]
fn splits_words_like_shell() {
    let variables = Variables::from([("x".to_owned(), "1 2".to_owned())]);
    let parsed = parse_line(r#"put 'a "b' "c: $x" d$x '$x' ''  # 204 "#, &variables);
    assert_eq!(parsed.words, ["put", "a \"b", "c: 1 2", "d1 2", "$x", ""]);
    assert_eq!(parsed.comment, "204");
}

#[test]
fn finds_all_commands_on_line() {
    let commands = stator_commands("$ A=1 stator secret > f && stator get a '#' & # stator no");
    assert_eq!(commands, [vec!["secret"], vec!["get", "a", "#"]]);
    let elided = stator_commands("stator bucket … && stator serve --data …");
    assert_eq!(elided, [vec!["bucket"], vec!["serve", "--data", "…"]]);
    assert!(stator_commands("stator").is_empty() && stator_commands("a stator").is_empty());
}
