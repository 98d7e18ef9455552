//! Answers `HELP`, and explains why a subcommand of Redis 7.2 is refused.

use bytes::Bytes;
use stator_redis::{CommandResult, Failure, Reply};

/// The maximum length of a name echoed in an error.
const MAX_ECHO_LEN: usize = 128;

/// A command, some of its subcommands, and the reason why they are refused.
const REFUSED: &[(&str, &str, &str)] = &[
    (
        "ACL",
        "CAT DELUSER DRYRUN GENPASS GETUSER LOAD SAVE SETUSER",
        "users are managed with `stator user`",
    ),
    ("ACL", "LOG", "refused requests are in the audit log"),
    ("CLIENT", "INFO KILL LIST", "a node keeps no list of its clients; INFO counts them"),
    (
        "CLIENT",
        "CACHING GETREDIR TRACKING TRACKINGINFO",
        "for client-side caching, subscribe to keyspace notifications",
    ),
    ("CLIENT", "NO-EVICT NO-TOUCH", "nothing is evicted"),
    ("CLIENT", "PAUSE UNPAUSE", "the other nodes would still accept writes"),
    ("CLIENT", "REPLY", "every command gets a reply, since it may be refused"),
    ("CLIENT", "UNBLOCK", "no command blocks"),
    ("COMMAND", "GETKEYS GETKEYSANDFLAGS", "COMMAND INFO has the positions of the keys"),
    ("CONFIG", "REWRITE SET", "settings are read when a node starts"),
    ("CONFIG", "RESETSTAT", "counters only grow, as Prometheus expects"),
    (
        "PUBSUB",
        "CHANNELS NUMPAT",
        "subscribers are spread over the nodes; NUMSUB counts those of a channel",
    ),
    ("PUBSUB", "SHARDCHANNELS SHARDNUMSUB", "there is no Cluster protocol"),
    ("SCRIPT", "DEBUG", "there is no debugger"),
    ("SCRIPT", "KILL", "a script ends at its time limit"),
    (
        "SENTINEL",
        "CKQUORUM CONFIG DEBUG FAILOVER FLUSHCONFIG INFO-CACHE IS-MASTER-DOWN-BY-ADDR MONITOR MYID PENDING-SCRIPTS \
         REMOVE RESET SET SIMULATE-FAILURE",
        "every node is a master, and none is elected",
    ),
];

/// Handles `HELP` and rejects other subcommands. `usage` lists the supported ones. Clients match the error's beginning,
/// which is that of Redis.
pub(super) fn other_subcommand(
    command: &str,
    usage: &[&'static str],
    arguments: &[Bytes],
) -> CommandResult {
    let name =
        arguments.first().map(|name| &name[..name.len().min(MAX_ECHO_LEN)]).unwrap_or_default();
    if name.eq_ignore_ascii_case(b"HELP") {
        let title = format!("{command} <subcommand> [<arg> ...]. Subcommands are:");
        let lines = usage.iter().map(|&line| line.to_owned());
        let lines = std::iter::once(title).chain(lines).map(|line| Reply::Bulk(line.into()));
        return Ok(Reply::Array(lines.collect()));
    }
    let name = String::from_utf8_lossy(name);
    let refusal = REFUSED.iter().find(|(parent, names, _)| {
        *parent == command && names.split(' ').any(|known| known.eq_ignore_ascii_case(&name))
    });
    let reason = refusal.map(|(_, _, reason)| format!(" Stator doesn't support it: {reason}"));
    let reason = reason.unwrap_or_default();
    Err(Failure::err(format!("unknown subcommand '{name}'. Try {command} HELP.{reason}")))
}
