//! Suggestions for invalid command lines, in cases where clap's built-in ones would mislead.
//!
//! clap suggests similarly spelled names. Users coming from Redis, etcd or kubectl tend to type a synonym
//! instead, and the closest match by spelling is often an unrelated command.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

use super::find_subcommand;

/// Subcommand synonyms: the parent command, the synonyms, and the subcommand to suggest.
const COMMAND_SYNONYMS: &[(&str, &str, &str)] = &[
    ("stator", "set mset create add write insert", "put"),
    ("stator", "read cat mget exists", "get"),
    ("stator", "del rm remove unlink", "delete"),
    ("stator", "list ls scan", "keys"),
    ("stator", "info ping health nodes node members member endpoint", "cluster status"),
    ("stator", "buckets namespaces", "bucket list"),
    ("stator", "usage size count dbsize df", "du"),
    ("stator", "server run", "serve"),
    ("stator", "benchmark", "bench"),
    ("stator", "dump save", "export"),
    ("stator", "load", "import"),
    ("bucket", "create add put update edit", "set"),
    ("bucket", "show describe info", "get"),
    ("cluster", "info health nodes members list ls", "status"),
    ("cluster", "drain decommission", "leave"),
    ("cluster", "forget", "remove"),
    ("cluster", "apply", "commit"),
];

/// Flag synonyms, and the flags to suggest if the command has them.
const FLAG_SYNONYMS: &[(&str, &[&str])] = &[
    ("redis redis-port", &["resp"]),
    (
        "port p host hostname bind listen address addr url server endpoints",
        &["http", "resp", "peer", "endpoint", "base-port"],
    ),
    ("data-dir datadir dir directory path", &["data"]),
    ("peers seeds initial-cluster", &["join"]),
    ("node-name hostname-override", &["name"]),
    ("rack", &["zone"]),
    ("datacenter dc", &["region", "zone"]),
    ("replication-factor", &["replicas"]),
    ("log-level loglevel", &["log"]),
    ("maxmemory", &["cache-bytes"]),
    ("ex px expire expires expiry lease", &["ttl"]),
    ("count", &["limit"]),
    ("output o", &["json"]),
    ("clients connections concurrency", &["conns"]),
];

/// Improves the usage line and suggestions in a clap error.
pub(super) fn with_advice(mut error: Error, arguments: &[OsString]) -> Error {
    let (mut command, _) = find_subcommand(arguments);
    if error.get(ContextKind::Usage).is_some() {
        // clap's usage line shows flags set through environment variables as if they were required.
        let usage = command.render_usage();
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage));
    }
    let contains_word = |words: &str, word: &str| words.split(' ').any(|known| known == word);
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) {
        let entry = COMMAND_SYNONYMS
            .iter()
            .find(|(parent, words, _)| *parent == command.get_name() && contains_word(words, word));
        if let Some((.., suggestion)) = entry {
            let suggestion = ContextValue::Strings(vec![(*suggestion).to_owned()]);
            error.insert(ContextKind::SuggestedSubcommand, suggestion);
        }
    }
    let tip = match error.kind() {
        ErrorKind::ArgumentConflict | ErrorKind::UnknownArgument
            if command.get_name() == "backup" && arguments.iter().any(|word| word == "restore") =>
        {
            Some("to restore, use `stator restore TARGET`")
        }
        ErrorKind::ArgumentConflict if command.get_name() == "backup" => Some(
            "write the subcommand first (list, verify or prune), as in `stator backup list TARGET`",
        ),
        ErrorKind::ValueValidation if error.to_string().contains("would be zero") => {
            Some("it must be at least 1")
        }
        _ => None,
    };
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    if error.kind() != ErrorKind::UnknownArgument {
        return error;
    }
    let Some(ContextValue::String(invalid_arg)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    let invalid_arg = invalid_arg.clone();
    let is_flag = |name: &str| command.get_arguments().any(|flag| flag.get_long() == Some(name));
    let word = invalid_arg.trim_start_matches('-');
    let suggestions = FLAG_SYNONYMS
        .iter()
        .filter(|(words, _)| contains_word(words, word))
        .flat_map(|(_, suggestions)| *suggestions);
    let suggestions: Vec<String> =
        suggestions.filter(|name| is_flag(name)).map(|name| format!("--{name}")).collect();
    if !suggestions.is_empty() {
        error.insert(ContextKind::SuggestedArg, ContextValue::Strings(suggestions));
        error.remove(ContextKind::Suggested);
    }
    if command.get_name() == "put" {
        let tip = if invalid_arg.starts_with('-') {
            format!(
                "to store '{invalid_arg}' itself, write -- before it, or pipe it to `stator put BUCKET KEY -`"
            )
        } else {
            "put quotes around a value of several words".to_owned()
        };
        let tips = vec![StyledStr::from(tip)];
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, dashes};

    fn error_message(line: &str) -> String {
        let args = ["stator"].into_iter().chain(line.split(' ')).map(OsString::from);
        let arguments = dashes::normalize(args.collect());
        let error = Cli::try_parse_from(&arguments).expect_err(line);
        with_advice(error, &arguments).to_string()
    }

    #[test]
    fn suggests_command_for_synonym() {
        for (line, suggestion) in [
            ("set b k v", "'put'"),
            ("list", "'keys'"),
            ("ls b", "'keys'"),
            ("scan 0", "'keys'"),
            ("del b k", "'delete'"),
            ("rm b k", "'delete'"),
            ("info", "'cluster status'"),
            ("bucket create b", "'set'"),
            ("cluster members", "'status'"),
            ("putt b k v", "'put'"),
        ] {
            let message = error_message(line);
            assert!(message.contains(&format!("exists: {suggestion}\n")), "{line}: {message}");
        }
    }

    #[test]
    fn backup_mistakes_get_tips() {
        for (line, tip) in [
            ("backup --key-file k list there", "subcommand first"),
            ("backup verfy there", "list, verify or prune"),
            ("backup restore there", "`stator restore TARGET`"),
            ("backup prune there --keep 0", "at least 1"),
        ] {
            assert!(error_message(line).contains(tip), "{line}: {}", error_message(line));
        }
    }

    #[test]
    fn suggests_flag_for_synonym() {
        for (line, suggestion) in [
            ("serve --redis :1", "'--resp'"),
            ("serve --port 1", "'--http', '--resp', '--peer'"),
            ("serve --host ::", "'--http', '--resp', '--peer'"),
            ("serve --data-dir d", "'--data'"),
            ("get b k --host a", "'--endpoint'"),
            ("get b k -p 1", "'--endpoint'"),
            ("put b k v --ex 5", "'--ttl'"),
            ("put b k v --tll 5", "'--ttl'"),
        ] {
            let message = error_message(line);
            assert!(
                message.contains(&format!("exist: {suggestion}\n"))
                    || message.contains(&format!("exists: {suggestion}\n")),
                "{line}: {message}"
            );
        }
    }

    #[test]
    fn flag_like_value_is_rejected_with_tip() {
        assert!(error_message("put b k hello world").contains("put quotes around"));
        let message = error_message("put b -k --dry-run");
        assert!(
            message.contains("'--dry-run' found") && message.contains("write -- before it"),
            "{message}"
        );
    }

    #[test]
    fn flag_value_may_start_with_dash() {
        for (line, flag) in [
            ("put b k v --ttl -1", "'-1' for '--ttl"),
            ("keys b --limit -1", "'-1' for '--limit"),
            ("get b k --timeout -5m", "'-5m' for '--timeout"),
            ("get b k -r -1", "'-1' for '-r"),
            ("cluster safe-to-stop n1 --timeout -1s", "'-1s' for '--timeout"),
        ] {
            let message = error_message(line);
            assert!(message.contains(flag) && !message.contains("tip:"), "{line}: {message}");
        }
    }

    #[test]
    fn usage_lists_only_required_arguments() {
        for (line, usage) in [
            ("get b", "Usage: stator get [OPTIONS] <BUCKET> <KEY>\n"),
            ("bucket set b", "Usage: stator bucket set [OPTIONS] <BUCKET> <NAME=VALUE>...\n"),
        ] {
            assert!(error_message(line).contains(usage), "{line}: {}", error_message(line));
        }
    }
}
