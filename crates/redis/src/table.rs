//! The command table. `COMMAND` reports it to clients, and `docs/reference/redis.md` documents it.

use bytes::Bytes;

use crate::commands::{
    connection, counter, expiry, flush, hash, hyperloglog, keys, objects, scan, script, set, sort,
    sorted_set, string,
};
use crate::{Command, Failure};

/// The commands, grouped as in `COMMAND DOCS`. Lookup is linear, so the most frequent commands come first.
static GROUPS: &[(&str, &[Command])] = &[
    ("string", string::COMMANDS),
    ("string", counter::COMMANDS),
    ("generic", keys::COMMANDS),
    ("generic", expiry::COMMANDS),
    ("hash", hash::COMMANDS),
    ("set", set::COMMANDS),
    ("sorted-set", sorted_set::COMMANDS),
    ("scripting", script::COMMANDS),
    ("connection", connection::COMMANDS),
    ("server", connection::SERVER_COMMANDS),
    ("hyperloglog", hyperloglog::COMMANDS),
    ("generic", scan::COMMANDS),
    ("generic", sort::COMMANDS),
    ("server", flush::COMMANDS),
    ("stator", objects::COMMANDS),
];

/// Every command with its group.
pub fn commands() -> impl Iterator<Item = (&'static str, &'static Command)> {
    GROUPS
        .iter()
        .flat_map(|(group, commands)| commands.iter().map(move |command| (*group, command)))
}

/// Finds a command by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    let matches_name = |command: &&Command| command.name.as_bytes().eq_ignore_ascii_case(name);
    GROUPS.iter().find_map(|(_, commands)| commands.iter().find(matches_name))
}

impl Command {
    /// Looks up a request's command and checks its arity.
    pub fn lookup(arguments: &[Bytes]) -> Result<&'static Self, Failure> {
        let name = arguments.first().map(|name| &name[..]).unwrap_or_default();
        let command = find(name).ok_or_else(|| unknown_command(arguments))?;
        if !command.arity.accepts(arguments.len()) {
            return Err(Failure::wrong_arity(command.name));
        }
        Ok(command)
    }
}

/// The maximum number of bytes echoed in an error message. Applies separately to the command name and to the
/// combined arguments.
const MAX_ECHO_BYTES: usize = 128;

/// The types of Redis that Stator lacks, with their commands.
const MISSING_TYPES: [(&str, &str); 2] = [
    (
        "lists",
        "BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS LPUSH LPUSHX LRANGE LREM LSET \
         LTRIM RPOP RPOPLPUSH RPUSH RPUSHX",
    ),
    (
        "streams",
        "XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE XSETID XTRIM",
    ),
];

/// Builds the "unknown command" error. It begins as in Redis 7, since clients match that.
fn unknown_command(arguments: &[Bytes]) -> Failure {
    let truncate = |bytes: &[u8], max: usize| {
        String::from_utf8_lossy(&bytes[..bytes.len().min(max)]).into_owned()
    };
    let name =
        truncate(arguments.first().map(|name| &name[..]).unwrap_or_default(), MAX_ECHO_BYTES);
    let mut text = format!("unknown command '{name}', with args beginning with: ");
    let mut remaining = MAX_ECHO_BYTES;
    for argument in arguments.iter().skip(1) {
        if remaining == 0 {
            break;
        }
        text.push('\'');
        text.push_str(&truncate(argument, remaining));
        text.push_str("' ");
        remaining = remaining.saturating_sub(argument.len() + 3);
    }
    let has_command = |names: &str| names.split(' ').any(|known| known.eq_ignore_ascii_case(&name));
    if let Some((kind, _)) = MISSING_TYPES.iter().find(|(_, names)| has_command(names)) {
        text = format!("{text}({kind} are not supported: keep a Redis for them)");
    }
    Failure::err(text)
}

#[cfg(test)]
mod tests;
