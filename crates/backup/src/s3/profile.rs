//! Parses the shared AWS files `~/.aws/config` and `~/.aws/credentials`.

use std::collections::BTreeMap;

/// Settings by lowercase name. A setting nested under `s3 =` is named `s3.NAME`.
pub(super) type Section = BTreeMap<String, String>;

/// Parses a file into sections, keyed by names such as `default` or `profile work`. Errors never quote a
/// line, since it may contain a secret.
pub(super) fn parse(text: &str) -> Result<BTreeMap<String, Section>, String> {
    let mut sections = BTreeMap::<String, Section>::new();
    let (mut section, mut parent) = (None, None::<(String, usize)>);
    for (line, number) in text.lines().zip(1..) {
        let indent = line.len() - line.trim_start().len();
        let line = strip_comment(line).trim();
        if line.is_empty() {
            continue;
        }
        if let Some(rest) = line.strip_prefix('[') {
            let (name, _) = rest.split_once(']').ok_or(format!("line {number} lacks a ]"))?;
            let words: Vec<&str> = name.split_whitespace().collect();
            let name = words.join(" ").replace(['"', '\''], "");
            (section, parent) = (Some(sections.entry(name).or_default()), None);
            continue;
        }
        let Some((name, value)) = line.split_once(['=', ':']) else {
            // An indented line continues the previous value. Skip it: no supported setting spans several
            // lines.
            if indent > 0 && section.is_some() {
                continue;
            }
            return Err(format!("line {number} is neither [PROFILE] nor NAME = VALUE"));
        };
        let Some(section) = &mut section else {
            return Err(format!("line {number} is in no profile: write [default] above it"));
        };
        let (name, value) = (name.trim().to_lowercase(), unquote(value.trim()));
        match parent.as_ref().filter(|(_, parent_indent)| indent > *parent_indent) {
            Some((parent, _)) => drop(section.insert(format!("{parent}.{name}"), value.to_owned())),
            None if value.is_empty() => parent = Some((name, indent)),
            None => {
                parent = None;
                section.insert(name, value.to_owned());
            }
        }
    }
    Ok(sections)
}

/// Strips a comment, which starts at the beginning of the line or after whitespace.
fn strip_comment(line: &str) -> &str {
    let is_start =
        |offset: &usize| line[..*offset].chars().next_back().is_none_or(char::is_whitespace);
    let start = line.match_indices(['#', ';']).map(|(offset, _)| offset).find(is_start);
    &line[..start.unwrap_or(line.len())]
}

fn unquote(value: &str) -> &str {
    let inner = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}
