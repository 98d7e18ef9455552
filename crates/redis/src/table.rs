//! All commands. `COMMAND` reports this table to clients, and `docs/redis.md` describes it for people.

use bytes::Bytes;

use crate::commands::{
    connection, counter, expiry, flush, hash, hyperloglog, keys, objects, scan, script, set, sort,
    sorted_set, string,
};
use crate::{Command, Failure};

/// The rows by their group in `COMMAND DOCS`. A lookup goes through them in order, so the most frequent ones are first.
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

/// Finds a command by its name, in upper or lower case.
pub fn find(name: &[u8]) -> Option<&'static Command> {
    let is_named = |command: &&Command| command.name.as_bytes().eq_ignore_ascii_case(name);
    GROUPS.iter().find_map(|(_, commands)| commands.iter().find(is_named))
}

impl Command {
    /// The command of a request, if it exists and accepts this number of arguments.
    pub fn of(arguments: &[Bytes]) -> Result<&'static Self, Failure> {
        let name = arguments.first().map(|name| &name[..]).unwrap_or_default();
        let command = find(name).ok_or_else(|| unknown(arguments))?;
        if !command.arity.fits(arguments.len()) {
            return Err(Failure::wrong_number(command.name));
        }
        Ok(command)
    }
}

/// How much of a name or of all arguments an error repeats.
const SHOWN: usize = 128;

/// The error text of Redis 7.
fn unknown(arguments: &[Bytes]) -> Failure {
    let shown = |bytes: &[u8], max: usize| {
        String::from_utf8_lossy(&bytes[..bytes.len().min(max)]).into_owned()
    };
    let name = shown(arguments.first().map(|name| &name[..]).unwrap_or_default(), SHOWN);
    let mut text = format!("unknown command '{name}', with args beginning with: ");
    let mut left = SHOWN;
    for argument in arguments.iter().skip(1) {
        if left == 0 {
            break;
        }
        text.push('\'');
        text.push_str(&shown(argument, left));
        text.push_str("' ");
        left = left.saturating_sub(argument.len() + 3);
    }
    Failure::err(text)
}

#[cfg(test)]
mod tests;
