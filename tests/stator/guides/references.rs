//! Checks the command and settings references, which are generated from the binary's help.
//! `UPDATE_REFERENCES=1` regenerates them.

use std::fmt::Write;

use crate::harness::{assert_success, path, read, run, stator};

/// An option shared by at least this many commands is described only once.
const MIN_SHARING_COMMANDS: usize = 10;

const NOTICE: &str = "<!-- Generated from the help of the binary: \
                      UPDATE_REFERENCES=1 cargo test --workspace --test stator guides::references -->";

/// The parsed `--help` of one command.
#[derive(Default)]
struct Help {
    /// The full command, such as `stator cluster plan`.
    command: String,
    /// The unindented paragraphs and their examples, in Markdown.
    description: Vec<String>,
    usage: String,
    subcommands: Vec<Entry>,
    /// Arguments and options.
    options: Vec<Entry>,
}

/// An argument, an option or a subcommand.
#[derive(PartialEq)]
struct Entry {
    name: String,
    description: String,
}

impl Help {
    fn for_command(words: &[&str]) -> Self {
        let mut command = stator(words);
        command.arg("--help").env_remove("COLUMNS");
        let text = assert_success(&run(command));
        let mut help = Self { command: [&["stator"], words].concat().join(" "), ..Self::default() };
        for section in sections(&text) {
            match section.split_once('\n').unwrap_or((&section, "")) {
                ("Commands:", list) => help.subcommands = entries(list),
                (title, _) if title.starts_with("Usage: ") => {
                    let lines =
                        section.lines().map(|line| line.trim_start_matches("Usage:").trim());
                    help.usage = lines.collect::<Vec<_>>().join("\n");
                }
                (title, list)
                    if title.ends_with(':') && list.trim().starts_with(['-', '<', '[']) =>
                {
                    help.options.extend(entries(list));
                }
                (_, rest) if rest.contains("  ") => {
                    help.description.push(format!("```text\n{section}\n```"));
                }
                _ => help.description.push(escape_markdown(&section)),
            }
        }
        help.subcommands.retain(|entry| entry.name != "help");
        help.options.retain(|entry| !["-h, --help", "-V, --version"].contains(&&*entry.name));
        help
    }

    /// The help of this command and all its subcommands, depth first.
    fn tree(words: &[&str]) -> Vec<Self> {
        let help = Self::for_command(words);
        let subtree = |entry: &Entry| Self::tree(&[words, &[entry.name.as_str()]].concat());
        let descendants: Vec<Self> = help.subcommands.iter().flat_map(subtree).collect();
        std::iter::once(help).chain(descendants).collect()
    }
}

/// Splits help text into sections. Each starts with an unindented line after a blank one.
fn sections(text: &str) -> Vec<String> {
    let mut sections: Vec<String> = vec![];
    for paragraph in text.trim_end().split("\n\n") {
        match sections.last_mut() {
            Some(last) if paragraph.starts_with(' ') => last.extend(["\n\n", paragraph]),
            _ => sections.push(paragraph.to_owned()),
        }
    }
    sections
}

/// Parses a list of options or subcommands. Names are indented by at most six spaces, and descriptions by
/// more.
fn entries(list: &str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = vec![];
    for line in list.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim();
        match entries.last_mut() {
            Some(last) if line.starts_with("       ") => {
                let is_item = text.starts_with("- ") || text == "Possible values:";
                last.description.extend([if is_item { "\n" } else { " " }, text]);
            }
            _ => {
                let (name, description) = text.split_once("  ").unwrap_or((text, ""));
                entries.push(Entry { name: name.to_owned(), description: description.to_owned() });
            }
        }
    }
    // Short and long help indent the same description differently.
    for entry in &mut entries {
        entry.description = entry.description.trim().to_owned();
    }
    entries
}

/// Escapes Markdown syntax outside of backticks.
fn escape_markdown(text: &str) -> String {
    let segment = |(index, segment): (usize, &str)| match index % 2 {
        0 => segment.replace('*', "\\*").replace('<', "&lt;"),
        _ => segment.to_owned(),
    };
    text.split('`').enumerate().map(segment).collect::<Vec<_>>().join("`")
}

/// Formats a description as a Markdown table cell.
fn cell(description: &str) -> String {
    // Strip the value from `[env: NAME=value]`, since it depends on this process's environment.
    let without_value = |word: &str| match word.split_once('=') {
        Some((name, _)) if description.contains(&format!("[env: {name}=")) => format!("{name}]"),
        _ => word.to_owned(),
    };
    let lines = description.lines().map(|line| {
        escape_markdown(&line.split_whitespace().map(without_value).collect::<Vec<_>>().join(" "))
    });
    lines.collect::<Vec<_>>().join("<br>").replace('|', "\\|")
}

fn options_table(options: &[&Entry]) -> String {
    let row = |entry: &&Entry| {
        format!("| `{}` | {} |", entry.name.replace('|', "\\|"), cell(&entry.description))
    };
    let rows: Vec<String> = options.iter().map(row).collect();
    format!("| argument | meaning |\n| --- | --- |\n{}", rows.join("\n"))
}

fn subcommands_table(help: &Help) -> String {
    let row = |entry: &Entry| {
        let anchor = format!("{}-{}", help.command.replace(' ', "-"), entry.name);
        format!("| [{}](#{anchor}) | {} |", entry.name, cell(&entry.description))
    };
    let rows: Vec<String> = help.subcommands.iter().map(row).collect();
    format!("| command | purpose |\n| --- | --- |\n{}", rows.join("\n"))
}

/// The flag of an entry such as `-c, --conns <N>`.
fn long_flag(entry: &Entry) -> Option<&str> {
    entry.name.split(' ').find(|word| word.starts_with("--"))
}

fn commands_page() -> String {
    let tree = Help::tree(&[]);
    assert!(tree.len() >= 40, "only {} commands were found", tree.len());
    let mut common: Vec<&Entry> = vec![];
    for entry in tree.iter().flat_map(|help| &help.options) {
        let command_count = tree.iter().filter(|help| help.options.contains(entry)).count();
        if command_count >= MIN_SHARING_COMMANDS
            && long_flag(entry).is_some()
            && !common.contains(&entry)
        {
            common.push(entry);
        }
    }
    let (root, commands) = tree.split_first().expect("the binary has a help");
    let mut blocks = vec!["# Commands".to_owned(), NOTICE.to_owned()];
    blocks.extend(root.description.iter().cloned());
    blocks.extend([
        subcommands_table(root),
        "## Common options".to_owned(),
        options_table(&common),
    ]);
    for help in commands {
        blocks.extend([format!("## {}", help.command), format!("```text\n{}\n```", help.usage)]);
        blocks.extend(help.description.iter().cloned());
        if !help.subcommands.is_empty() {
            blocks.push(subcommands_table(help));
        }
        if help.command == "stator serve" {
            blocks.push("[Settings](settings.md) lists the options.".to_owned());
            continue;
        }
        let (shared, specific): (Vec<_>, Vec<_>) =
            help.options.iter().partition(|entry| common.contains(entry));
        if !specific.is_empty() {
            blocks.push(options_table(&specific));
        }
        if !shared.is_empty() {
            let flags: Vec<&str> = shared.into_iter().filter_map(long_flag).collect();
            blocks.push(format!("[Common options](#common-options): `{}`.", flags.join("`, `")));
        }
    }
    blocks.join("\n\n") + "\n"
}

fn settings_page() -> String {
    let help = Help::for_command(&["serve"]);
    let defaults = assert_success(&run(stator(&["serve", "--print-config"])));
    let mut page = format!(
        "# Settings\n\n{NOTICE}\n\n{}\n\nThe variable of a setting is its name in upper case after \
         `STATOR_`, such as `STATOR_MAX_BUCKETS`.\nSee also [Install](../production.md#settings).\n\n\
         | setting | flag | default | meaning |\n| --- | --- | --- | --- |\n",
        help.description[1..].join("\n\n")
    );
    let mut flags: Vec<&Entry> = help.options.iter().collect();
    for line in defaults.lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = line.split_once(" = \"").expect("a setting and its value");
        let default = rest.split('"').next().filter(|value| !value.is_empty());
        let default = default.map(|value| format!("`{value}`")).unwrap_or_default();
        let flag = format!("--{}", name.replace('_', "-"));
        let index = flags.iter().position(|entry| long_flag(entry) == Some(&flag));
        let entry = flags.remove(index.unwrap_or_else(|| panic!("{name} has no flag {flag}")));
        writeln!(
            page,
            "| `{name}` | `{}` | {default} | {} |",
            entry.name,
            cell(&entry.description)
        )
        .expect("writing to a String can't fail");
    }
    format!("{page}\n## Only on the command line\n\n{}\n", options_table(&flags))
}

fn assert_current(file: &str, generated: &str) {
    if std::env::var_os("UPDATE_REFERENCES").is_some() {
        std::fs::write(path(file), generated).expect("the page is writable");
    }
    let committed = read(file);
    let difference = committed.lines().zip(generated.lines()).find(|(old, new)| old != new);
    assert!(
        committed == generated,
        "{file} is outdated: run this test with UPDATE_REFERENCES=1. First difference: {difference:#?}"
    );
}

#[test]
fn command_reference_is_current() {
    assert_current("docs/reference/commands.md", &commands_page());
}

#[test]
fn settings_reference_is_current() {
    assert_current("docs/reference/settings.md", &settings_page());
}
