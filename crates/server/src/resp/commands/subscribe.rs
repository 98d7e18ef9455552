//! `SUBSCRIBE` and its relatives, for published messages and keyspace notifications.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_core::access::Permission;
use stator_core::protocol::request::RequestError;
use stator_redis::database::{self, DATABASE_COUNT};
use stator_redis::{Command, CommandResult, Failure, Reply, SessionCommand};

use super::sentinel;
use crate::access::{Guarded, On, WATCH};
use crate::resp::channels::{self, Kind};
use crate::resp::client::Client;
use crate::resp::front::Front;

/// `SUBSCRIBE channel [channel …]` and `PSUBSCRIBE pattern [pattern …]`.
pub(super) fn subscribe(front: &Front, client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    let (kind, names) = (kind(arguments), &arguments[1..]);
    client.subscriptions.check_room_for(kind, names)?;
    front.backend.view().ring_as_member().ok_or(RequestError::NotMember)?;
    let (mut followers, mut wants_keys) = (BTreeMap::new(), false);
    let mut registered = Vec::new();
    for name in names {
        let numbers: Vec<u8> = (0..DATABASE_COUNT).filter(|&it| kind.concerns(name, it)).collect();
        let gets_messages = gets_messages(&client.node, kind, name, !numbers.is_empty())?;
        registered.extend(gets_messages.then_some(name));
        wants_keys |= !numbers.is_empty() && (!gets_messages || name.starts_with(b"__key"));
        let is_named = numbers.len() == 1;
        for number in numbers {
            let bucket = database::bucket(front.database(number));
            if is_named {
                client.node.may_all(WATCH, On::Some(&bucket))?;
            }
            if client.node.allows(WATCH, On::Some(&bucket)) {
                let is_named = is_named || number == client.database;
                followers.insert(number, front.notifier.follow(bucket, is_named));
            }
        }
    }
    if wants_keys && followers.is_empty() {
        // `PSUBSCRIBE *` would be allowed with either permission, and that for channels grants less.
        if !names.iter().any(|name| name.starts_with(b"__key")) {
            client.node.may_all(&[Permission::Read], On::Some(&channels::bucket()))?;
        }
        client.node.may_all(WATCH, On::Some(&database::bucket(front.database(client.database))))?;
    }
    client.subscriptions.listen(&front.notifier, followers);
    for name in registered {
        client.subscriptions.register(&front.channels, kind, name);
    }
    let confirm = |name: &Bytes| {
        client.subscriptions.add(kind, name);
        confirmation(client, arguments, Reply::Bulk(name.clone()))
    };
    Ok(Reply::Sequence(names.iter().map(confirm).collect()))
}

/// Whether a subscription gets published messages. If it is good for nothing else, the client needs the permission.
fn gets_messages(
    node: &Guarded,
    kind: Kind,
    name: &Bytes,
    concerns_keys: bool,
) -> Result<bool, Failure> {
    let (read, bucket) = (&[Permission::Read], channels::bucket());
    match (kind, concerns_keys || sentinel::is_event(kind, name)) {
        (Kind::Channel, true) => return Ok(false),
        (Kind::Pattern, true) => return Ok(node.allows(read, On::Some(&bucket))),
        (Kind::Channel, false) => node.may_all(read, On::Key(&channels::key(name)?))?,
        (Kind::Pattern, false) => node.may_all(read, On::Some(&bucket))?,
    }
    Ok(true)
}

/// `UNSUBSCRIBE [channel …]` and `PUNSUBSCRIBE [pattern …]`.
pub(super) fn unsubscribe(client: &mut Client, arguments: &[Bytes]) -> Reply {
    let (kind, mut names) = (kind(arguments), arguments[1..].to_vec());
    if names.is_empty() {
        names.extend(client.subscriptions.names(kind).iter().cloned());
    }
    if names.is_empty() {
        return confirmation(client, arguments, Reply::Null);
    }
    let confirm = |name: Bytes| {
        client.subscriptions.remove(kind, &name);
        confirmation(client, arguments, Reply::Bulk(name))
    };
    Reply::Sequence(names.into_iter().map(confirm).collect())
}

/// Answers a `PING` in the form of a message, and refuses a command whose reply the client could not tell from one.
pub(crate) fn answer_subscriber(
    client: &Client,
    command: &Command,
    arguments: &[Bytes],
) -> Option<CommandResult> {
    match command.session() {
        Some(SessionCommand::Subscribe | SessionCommand::Unsubscribe) => {
            let refusal = || Err(Failure::err("Command not allowed inside a transaction"));
            client.transaction.is_open().then(refusal)
        }
        Some(SessionCommand::Quit | SessionCommand::Reset) => None,
        _ if !client.only_listens() => None,
        _ if command.name == "PING" => (arguments.len() <= 2).then(|| {
            let message = Reply::Bulk(arguments.get(1).cloned().unwrap_or_default());
            Ok(Reply::Array(vec![Reply::text("pong"), message]))
        }),
        _ => Some(Err(Failure::err(format!(
            "Can't execute '{}': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.name.to_lowercase()
        )))),
    }
}

fn kind(arguments: &[Bytes]) -> Kind {
    if arguments[0][0].eq_ignore_ascii_case(&b'p') { Kind::Pattern } else { Kind::Channel }
}

fn confirmation(client: &Client, arguments: &[Bytes], name: Reply) -> Reply {
    let command = Reply::Bulk(arguments[0].to_ascii_lowercase().into());
    Reply::Push(vec![command, name, Reply::count(client.subscriptions.count())])
}
