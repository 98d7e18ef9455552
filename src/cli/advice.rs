//! Advice for wrong command lines, where clap's own would mislead.
//!
//! clap suggests names that are spelt alike. People who come from Redis, etcd or kubectl type other
//! words, and these are spelt like something else.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

use super::named;

/// Words for subcommands: the command that they are typed after, the words, and what they mean here.
const COMMANDS: &[(&str, &str, &str)] = &[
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

/// Words for flags, and what they may mean here, if the command has such flags.
const FLAGS: &[(&str, &[&str])] = &[
    ("redis redis-port", &["resp"]),
    (
        "port p host hostname bind listen address addr url server endpoints",
        &["http", "resp", "peer", "endpoint", "base-port"],
    ),
    ("data-dir datadir dir directory path", &["data"]),
    ("peers seeds initial-cluster", &["join"]),
    ("node-name hostname-override", &["name"]),
    ("rack region datacenter dc", &["zone"]),
    ("replication-factor", &["replicas"]),
    ("log-level loglevel", &["log"]),
    ("maxmemory", &["cache-bytes"]),
    ("ex px expire expires expiry lease", &["ttl"]),
    ("count", &["limit"]),
    ("output o", &["json"]),
    ("clients connections concurrency", &["conns"]),
];

/// The error for these arguments, with better advice if there is any.
pub(super) fn with_advice(mut error: Error, arguments: &[OsString]) -> Error {
    let (mut command, _) = named(arguments);
    if error.get(ContextKind::Usage).is_some() {
        // clap's shows flags that are set by variables as if they were required.
        let usage = command.render_usage();
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage));
    }
    let has = |words: &str, word: &str| words.split(' ').any(|known| known == word);
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) {
        let found = COMMANDS
            .iter()
            .find(|(after, words, _)| *after == command.get_name() && has(words, word));
        if let Some((.., meant)) = found {
            let meant = ContextValue::Strings(vec![(*meant).to_owned()]);
            error.insert(ContextKind::SuggestedSubcommand, meant);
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
    let Some(ContextValue::String(given)) = error.get(ContextKind::InvalidArg) else {
        return error;
    };
    let given = given.clone();
    let is_flag = |name: &str| command.get_arguments().any(|flag| flag.get_long() == Some(name));
    let word = given.trim_start_matches('-');
    let meant = FLAGS.iter().filter(|(words, _)| has(words, word)).flat_map(|(_, meant)| *meant);
    let meant: Vec<String> =
        meant.filter(|name| is_flag(name)).map(|name| format!("--{name}")).collect();
    if !meant.is_empty() {
        error.insert(ContextKind::SuggestedArg, ContextValue::Strings(meant));
        error.remove(ContextKind::Suggested);
    }
    if command.get_name() == "put" {
        let tip = if given.starts_with('-') {
            format!(
                "to store '{given}' itself, write -- before it, or pipe it to `stator put BUCKET KEY -`"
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

    fn told(line: &str) -> String {
        let given = ["stator"].into_iter().chain(line.split(' ')).map(OsString::from);
        let arguments = dashes::arguments(given.collect());
        let error = Cli::try_parse_from(&arguments).expect_err(line);
        with_advice(error, &arguments).to_string()
    }

    #[test]
    fn words_of_other_systems_find_the_right_command() {
        for (line, meant) in [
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
            let told = told(line);
            assert!(told.contains(&format!("exists: {meant}\n")), "{line}: {told}");
        }
    }

    #[test]
    fn slips_with_backups_get_a_tip() {
        for (line, tip) in [
            ("backup --key-file k list there", "subcommand first"),
            ("backup verfy there", "list, verify or prune"),
            ("backup restore there", "`stator restore TARGET`"),
            ("backup prune there --keep 0", "at least 1"),
        ] {
            assert!(told(line).contains(tip), "{line}: {}", told(line));
        }
    }

    #[test]
    fn words_of_other_systems_find_the_right_flag() {
        for (line, meant) in [
            ("serve --redis :1", "'--resp'"),
            ("serve --port 1", "'--http', '--resp', '--peer'"),
            ("serve --host ::", "'--http', '--resp', '--peer'"),
            ("serve --data-dir d", "'--data'"),
            ("get b k --host a", "'--endpoint'"),
            ("get b k -p 1", "'--endpoint'"),
            ("put b k v --ex 5", "'--ttl'"),
            ("put b k v --tll 5", "'--ttl'"),
        ] {
            let told = told(line);
            assert!(
                told.contains(&format!("exist: {meant}\n"))
                    || told.contains(&format!("exists: {meant}\n")),
                "{line}: {told}"
            );
        }
    }

    #[test]
    fn a_value_that_looks_like_a_flag_is_refused_with_ways_to_store_it() {
        assert!(told("put b k hello world").contains("put quotes around"));
        let told = told("put b -k --dry-run");
        assert!(
            told.contains("'--dry-run' found") && told.contains("write -- before it"),
            "{told}"
        );
    }

    #[test]
    fn the_value_of_a_flag_may_begin_with_a_dash() {
        for (line, flag) in [
            ("put b k v --ttl -1", "'-1' for '--ttl"),
            ("keys b --limit -1", "'-1' for '--limit"),
            ("get b k --timeout -5m", "'-5m' for '--timeout"),
            ("get b k -r -1", "'-1' for '-r"),
            ("cluster safe-to-stop n1 --timeout -1s", "'-1s' for '--timeout"),
        ] {
            let told = told(line);
            assert!(told.contains(flag) && !told.contains("tip:"), "{line}: {told}");
        }
    }

    #[test]
    fn usage_has_what_is_required() {
        for (line, usage) in [
            ("get b", "Usage: stator get [OPTIONS] <BUCKET> <KEY>\n"),
            ("bucket set b", "Usage: stator bucket set [OPTIONS] <BUCKET> <NAME=VALUE>...\n"),
        ] {
            assert!(told(line).contains(usage), "{line}: {}", told(line));
        }
    }
}
