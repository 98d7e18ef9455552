//! Supports keys and values that begin with a dash, as in `stator put temperatures oslo -5`.
//!
//! clap parses these as flags. If told to allow leading dashes, it instead parses real flags such as `-w3` as
//! values. So for commands that take keys, the arguments are first reordered: flags, `--`, then positionals.
//! Flag values are also joined to their flags: `--after -x` becomes `--after=-x`.
//!
//! Two dashes followed by a letter are always a flag, even an unknown one: it is far more likely a typo than
//! a key or value, and must not be stored.

use std::ffi::{OsStr, OsString};

use clap::{Arg, Command};

use super::find_subcommand;

/// The commands that take keys.
const KEY_COMMANDS: [&str; 4] = ["get", "put", "delete", "locate"];

/// The role of a command-line argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArgKind {
    Flag,
    /// A flag whose value is the next argument.
    FlagBeforeValue,
    /// A bucket, a key or a value.
    Positional,
    /// `--`, after which all arguments are positional.
    EndOfFlags,
}

/// Rewrites the arguments so that clap parses leading dashes as intended.
pub(super) fn normalize(args: Vec<OsString>) -> Vec<OsString> {
    let (command, depth) = find_subcommand(&args);
    let (name, rest) = args.split_at(depth);
    let joined = join_flag_values(rest, &command);
    let has_keys = depth == 2 && KEY_COMMANDS.contains(&command.get_name());
    let reordered = if has_keys { reorder(&joined, &command) } else { None };
    [name, &reordered.unwrap_or(joined)].concat()
}

/// Joins each flag value that starts with a dash to its flag.
fn join_flag_values(args: &[OsString], command: &Command) -> Vec<OsString> {
    let mut joined: Vec<OsString> = Vec::with_capacity(args.len());
    let mut previous = ArgKind::Positional;
    for (index, argument) in args.iter().enumerate() {
        let kind = ArgKind::classify(argument, command);
        match joined.last_mut() {
            _ if kind == ArgKind::EndOfFlags => {
                joined.extend_from_slice(&args[index..]);
                break;
            }
            Some(flag)
                if (previous, kind) == (ArgKind::FlagBeforeValue, ArgKind::Positional)
                    && has_dash(argument) =>
            {
                flag.push("=");
                flag.push(argument);
            }
            _ => joined.push(argument.clone()),
        }
        previous = kind;
    }
    joined
}

/// Reorders the arguments as flags, `--`, positionals. Returns `None` if no positional starts with a dash, or
/// a flag is missing its value.
fn reorder(args: &[OsString], command: &Command) -> Option<Vec<OsString>> {
    let (mut reordered, mut positionals) = (Vec::new(), Vec::new());
    let mut rest = args.iter().cloned();
    while let Some(argument) = rest.next() {
        match ArgKind::classify(&argument, command) {
            ArgKind::Flag => reordered.push(argument),
            ArgKind::FlagBeforeValue => reordered.extend([argument, rest.next()?]),
            ArgKind::Positional => positionals.push(argument),
            ArgKind::EndOfFlags => positionals.extend(rest.by_ref()),
        }
    }
    let has_dashes = positionals.iter().any(|argument| has_dash(argument));
    reordered.push("--".into());
    reordered.extend(positionals);
    has_dashes.then_some(reordered)
}

/// Whether an argument starts with a dash. A lone `-` doesn't count.
fn has_dash(argument: &OsStr) -> bool {
    argument.len() > 1 && argument.as_encoded_bytes().starts_with(b"-")
}

impl ArgKind {
    fn classify(argument: &OsStr, command: &Command) -> Self {
        let text = argument.to_str().unwrap_or_default();
        let Some(name) = text.strip_prefix('-').filter(|name| !name.is_empty()) else {
            return Self::Positional;
        };
        let Some(name) = name.strip_prefix('-') else { return Self::classify_short(name, command) };
        if name.is_empty() {
            return Self::EndOfFlags;
        }
        let (name, has_value) =
            name.split_once('=').map_or((name, false), |(name, _)| (name, true));
        match command.get_arguments().find(|flag| flag.get_long() == Some(name)) {
            Some(flag) if takes_value(flag) && !has_value => Self::FlagBeforeValue,
            Some(_) => Self::Flag,
            None if name.starts_with(char::is_alphabetic) => Self::Flag,
            None => Self::Positional,
        }
    }

    fn classify_short(name: &str, command: &Command) -> Self {
        let is_single_char = name.chars().count() == 1;
        let flag = command.get_arguments().find(|flag| flag.get_short() == name.chars().next());
        match flag {
            Some(flag) if takes_value(flag) && is_single_char => Self::FlagBeforeValue,
            Some(flag) if takes_value(flag) || is_single_char => Self::Flag,
            _ => Self::Positional,
        }
    }
}

fn takes_value(flag: &Arg) -> bool {
    flag.get_action().takes_values()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalize_line(line: &str) -> String {
        let args = ["stator"].into_iter().chain(line.split(' ')).map(OsString::from);
        let normalized = normalize(args.collect());
        let words: Vec<_> = normalized[1..].iter().map(|word| word.to_string_lossy()).collect();
        words.join(" ")
    }

    #[test]
    fn dashed_positionals_move_after_flags() {
        for (line, expected) in [
            ("put t oslo -5", "put -- t oslo -5"),
            ("put t -oslo -5.5 -w3 --json", "put -w3 --json -- t -oslo -5.5"),
            ("put t -w 3 k --ttl 1h --- --meta=a=b", "put -w 3 --ttl 1h --meta=a=b -- t k ---"),
            ("get t -hello", "get -- t -hello"),
            ("get t -- --json", "get -- t --json"),
            ("delete t -- --x", "delete -- t --x"),
            ("put t -k --dry-run", "put --dry-run -- t -k"),
            ("put t k --5 --ttl -1", "put --ttl=-1 -- t k --5"),
            ("keys t --after -x", "keys t --after=-x"),
        ] {
            assert_eq!(normalize_line(line), expected, "{line}");
        }
    }

    #[test]
    fn other_arguments_are_unchanged() {
        for line in [
            "put t k v -w3 --timeout 1s",
            "put t k -",
            "get t k -r all",
            "put t k --contxt=AA",
            "delete t --jsn",
            "put t --ttl5m v",
            "put t k v --context",
            "put t k --dry-run",
            "put t k v --ttl --json",
            "keys -x",
            "get --help",
        ] {
            assert_eq!(normalize_line(line), line);
        }
    }
}
