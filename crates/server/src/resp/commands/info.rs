//! Commands that describe the node, its settings and its commands.

use std::fmt::Write;

use bytes::Bytes;
use stator_client::LocatedNode;
use stator_core::object::BucketName;
use stator_node::Readiness;
use stator_redis::database::DATABASE_COUNT;
use stator_redis::{
    Access, Command, CommandResult, Failure, Handler, Reply, commands, glob, object_key,
};

use super::subcommands::other_subcommand;
use crate::locate::location;
use crate::resp::api_state::ApiState;

/// The Redis version that this API emulates. Clients use it to decide which commands to send.
pub(super) const REDIS_VERSION: &str = "7.2.0";

/// Values are never evicted.
const EVICTION_POLICY: &str = "noeviction";

/// A supported command with its group.
struct Row {
    group: &'static str,
    command: &'static Command,
}

fn supported_commands() -> impl Iterator<Item = Row> {
    commands()
        .map(|(group, command)| Row { group, command })
        .filter(|row| !matches!(row.command.handler, Handler::Unsupported(_)))
}

fn find_command(name: &Bytes) -> Option<Row> {
    supported_commands().find(|row| name.eq_ignore_ascii_case(row.command.name.as_bytes()))
}

/// `COMMAND [COUNT | DOCS name … | INFO name … | LIST]`.
pub(super) fn command(arguments: &[Bytes]) -> CommandResult {
    let Some(subcommand) = arguments.get(1) else {
        return Ok(Reply::Array(supported_commands().map(command_info).collect()));
    };
    let names = arguments.get(2..).unwrap_or_default();
    let is = |name: &[u8]| subcommand.eq_ignore_ascii_case(name);
    if is(b"COUNT") && names.is_empty() {
        return Ok(Reply::count(supported_commands().count()));
    }
    if is(b"LIST") && names.is_empty() {
        return Ok(Reply::Array(supported_commands().map(|row| lower_name(row.command)).collect()));
    }
    if is(b"LIST") && names[0].eq_ignore_ascii_case(b"FILTERBY") {
        return Err(Failure::err(
            "COMMAND LIST FILTERBY is not supported: filter the reply of COMMAND LIST",
        ));
    }
    if is(b"INFO") {
        if names.is_empty() {
            return Ok(Reply::Array(supported_commands().map(command_info).collect()));
        }
        let describe = |name| find_command(name).map_or(Reply::Null, command_info);
        return Ok(Reply::Array(names.iter().map(describe).collect()));
    }
    if is(b"DOCS") {
        let selected: Vec<_> = match names {
            [] => supported_commands().collect(),
            names => names.iter().filter_map(find_command).collect(),
        };
        return Ok(Reply::Map(selected.into_iter().map(command_docs).collect()));
    }
    let usage = ["(no subcommand)", "COUNT", "DOCS [<name> ...]", "INFO [<name> ...]", "LIST"];
    other_subcommand("COMMAND", &usage, &arguments[1..])
}

fn lower_name(command: &Command) -> Reply {
    Reply::text(command.name.to_ascii_lowercase())
}

/// Builds a `COMMAND INFO` entry with the name, arity, flags and key positions. Categories, tips, key
/// specifications and subcommands are left empty.
fn command_info(Row { command, .. }: Row) -> Reply {
    let flag = match command.access {
        Access::Writes | Access::Clears => "write",
        Access::Reads | Access::Scans => "readonly",
        Access::None => "fast",
    };
    let (first, last, step) = command.keys.positions();
    let mut fields = vec![
        lower_name(command),
        Reply::Integer(command.arity.number()),
        Reply::Array(vec![Reply::Simple(flag)]),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
    ];
    fields.extend((0..4).map(|_| Reply::Array(Vec::new())));
    Reply::Array(fields)
}

fn command_docs(Row { group, command }: Row) -> (Reply, Reply) {
    let pair = |key: &str, value: &str| (Reply::text(key), Reply::text(value));
    let fields =
        vec![pair("summary", command.summary), pair("since", "1.0.0"), pair("group", group)];
    (lower_name(command), Reply::Map(fields))
}

/// `CONFIG GET pattern …`: supports the settings that client libraries commonly query.
pub(super) fn config(api: &ApiState, arguments: &[Bytes]) -> CommandResult {
    // Client libraries enable notifications before subscribing. They are always enabled here, so accept this
    // as a no-op.
    if let [_, set, name, _] = arguments
        && set.eq_ignore_ascii_case(b"SET")
        && name.eq_ignore_ascii_case(b"notify-keyspace-events")
    {
        return Ok(Reply::OK);
    }
    let is_get = arguments.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"GET"));
    if !is_get {
        return other_subcommand("CONFIG", &["GET <pattern> [<pattern> ...]"], &arguments[1..]);
    }
    let patterns = arguments.get(2..).unwrap_or_default();
    if patterns.is_empty() {
        return Err(Failure::wrong_arity("config|get"));
    }
    patterns.iter().try_for_each(|pattern| glob::check(pattern))?;
    let settings = [
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASE_COUNT.to_string()),
        ("maxclients", api.limits.max_connections.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", EVICTION_POLICY.to_owned()),
        ("notify-keyspace-events", "g$xKE".to_owned()),
        ("proto-max-bulk-len", api.config.max_object_bytes.to_string()),
        ("save", String::new()),
        ("timeout", api.limits.idle_timeout.as_secs().to_string()),
    ];
    let is_requested = |name: &str| {
        patterns.iter().any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
    };
    let matching = settings.into_iter().filter(|(name, _)| is_requested(name));
    Ok(Reply::Map(matching.map(|(name, value)| (Reply::text(name), Reply::text(value))).collect()))
}

/// `INFO [section …]`.
pub(super) fn info(api: &ApiState, arguments: &[Bytes]) -> Reply {
    let sections = arguments.get(1..).unwrap_or_default();
    let wildcards = ["all", "default", "everything"];
    let is_requested = |name: &str| {
        sections.is_empty()
            || sections.iter().any(|section| {
                section.eq_ignore_ascii_case(name.as_bytes())
                    || wildcards.iter().any(|word| section.eq_ignore_ascii_case(word.as_bytes()))
            })
    };
    let mut text = String::new();
    for (name, lines) in info_sections(api) {
        if !is_requested(name) {
            continue;
        }
        if !text.is_empty() {
            text += "\r\n";
        }
        // Writing to a string can't fail.
        let _ = write!(text, "# {name}\r\n");
        for (key, value) in lines {
            let _ = write!(text, "{key}:{value}\r\n");
        }
    }
    Reply::text(text)
}

type Lines = Vec<(&'static str, String)>;

fn info_sections(api: &ApiState) -> [(&'static str, Lines); 8] {
    let view = api.backend.view();
    let ring = view.ring.as_ref();
    let (readiness, reason) = match api.backend.readiness() {
        Readiness::Ready => ("yes", String::new()),
        Readiness::NotReady(reason) => ("no", reason.replace(['\r', '\n'], " ")),
    };
    // Clients such as ioredis hold their commands back while a server is loading.
    let is_loading = readiness == "no";
    let uptime = api.started_at.elapsed().as_secs();
    [
        (
            "Server",
            vec![
                ("redis_version", REDIS_VERSION.to_owned()),
                ("redis_mode", "standalone".to_owned()),
                ("arch_bits", usize::BITS.to_string()),
                ("stator_version", env!("CARGO_PKG_VERSION").to_owned()),
                ("process_id", std::process::id().to_string()),
                ("uptime_in_seconds", uptime.to_string()),
                ("uptime_in_days", (uptime / 86400).to_string()),
            ],
        ),
        (
            "Clients",
            vec![
                ("connected_clients", api.connected().to_string()),
                ("maxclients", api.limits.max_connections.to_string()),
            ],
        ),
        (
            "Memory",
            vec![("maxmemory", "0".to_owned()), ("maxmemory_policy", EVICTION_POLICY.to_owned())],
        ),
        ("Persistence", vec![("loading", u8::from(is_loading).to_string())]),
        (
            "Stats",
            vec![
                ("total_connections_received", api.clients().to_string()),
                ("total_commands_processed", api.commands().to_string()),
            ],
        ),
        // Every node accepts writes, so clients see each one as a master.
        ("Replication", vec![("role", "master".to_owned()), ("connected_slaves", "0".to_owned())]),
        ("Cluster", vec![("cluster_enabled", "0".to_owned())]),
        (
            "Stator",
            vec![
                ("node", api.backend.name().to_owned()),
                ("node_id", api.backend.me().to_string()),
                ("ring_version", ring.map_or(0, |ring| ring.version.0).to_string()),
                ("members", ring.map_or(0, |ring| ring.members.len()).to_string()),
                ("ready", readiness.to_owned()),
                ("not_ready_because", reason),
            ],
        ),
    ]
}

/// `STATOR.LOCATE bucket key`: returns the token, the partition and the preference list.
pub(super) fn locate(api: &ApiState, arguments: &[Bytes]) -> CommandResult {
    let [_, bucket, name] = arguments else { return Err(Failure::Syntax) };
    let key = object_key(BucketName::new(bucket.clone())?, name, api.config.max_key_bytes)?;
    let placement = location(&api.backend.view(), &key, false).ok_or_else(Failure::not_member)?;
    let pair = |key: &str, value| (Reply::text(key), value);
    let node_reply = |node: &LocatedNode| {
        Reply::Map(vec![
            pair("name", Reply::text(&node.name)),
            pair("state", Reply::text(&node.state)),
        ])
    };
    let node_list = |nodes: &[LocatedNode]| Reply::Array(nodes.iter().map(node_reply).collect());
    let version = i64::try_from(placement.ring_version).unwrap_or(i64::MAX);
    Ok(Reply::Map(vec![
        pair("token", Reply::text(placement.token)),
        pair("partition", Reply::Integer(i64::from(placement.partition))),
        pair("ring_version", Reply::Integer(version)),
        pair("primaries", node_list(&placement.primaries)),
        pair("fallbacks", node_list(&placement.fallbacks)),
    ]))
}
