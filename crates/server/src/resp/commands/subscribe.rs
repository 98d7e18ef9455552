//! `SUBSCRIBE` and related commands, for published messages and keyspace notifications.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_core::access::Permission;
use stator_core::protocol::request::RequestError;
use stator_redis::database::{self, DATABASE_COUNT};
use stator_redis::{Command, CommandResult, Failure, Reply, SessionCommand};

use super::sentinel;
use crate::access::{GuardedBackend, Resource, WATCH_PERMISSIONS};
use crate::resp::api_state::ApiState;
use crate::resp::channels::{self, SubscriptionKind};
use crate::resp::client::Client;

/// `SUBSCRIBE channel [channel …]` and `PSUBSCRIBE pattern [pattern …]`.
pub(super) fn subscribe(api: &ApiState, client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    let result = add_subscriptions(api, client, arguments);
    client.subscriptions.release_unused();
    result
}

fn add_subscriptions(api: &ApiState, client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    let (kind, names, user) = (kind(arguments), &arguments[1..], client.node.user_id());
    client.subscriptions.reserve(kind, names, &api.retained, user)?;
    api.backend.view().ring_for_feed().ok_or(RequestError::NotMember)?;
    let (mut followers, mut wants_keys) = (BTreeMap::new(), false);
    let mut registered = Vec::new();
    for name in names {
        let databases: Vec<u8> =
            (0..DATABASE_COUNT).filter(|&database| kind.matches_database(name, database)).collect();
        let gets_messages = gets_messages(&client.node, kind, name, !databases.is_empty())?;
        if gets_messages {
            registered.push((name, api.channels.lease(user, kind, name)?));
        }
        wants_keys |= !databases.is_empty() && (!gets_messages || name.starts_with(b"__key"));
        let is_explicit = databases.len() == 1;
        for number in databases {
            let bucket = database::bucket(api.database(number));
            if is_explicit {
                client.node.authorize(WATCH_PERMISSIONS, Resource::AnyKey(&bucket))?;
            }
            if client.node.allows(WATCH_PERMISSIONS, Resource::AnyKey(&bucket)) {
                let is_explicit = is_explicit || number == client.database;
                followers.insert(number, api.notifier.follow(bucket, is_explicit));
            }
        }
    }
    if wants_keys && followers.is_empty() {
        // Either permission would allow `PSUBSCRIBE *`, so report the narrower channel permission first.
        if !names.iter().any(|name| name.starts_with(b"__key")) {
            client.node.authorize(&[Permission::Read], Resource::AnyKey(&channels::bucket()))?;
        }
        client.node.authorize(
            WATCH_PERMISSIONS,
            Resource::AnyKey(&database::bucket(api.database(client.database))),
        )?;
    }
    client.subscriptions.listen(&api.notifier, followers);
    for (name, lease) in registered {
        client.subscriptions.register(&api.channels, kind, name, lease);
    }
    let confirm = |name: &Bytes| {
        client.subscriptions.add(kind, name);
        client.subscriptions.follow_failovers(&api.failover, kind, name);
        confirmation(client, arguments, Reply::Bulk(name.clone()))
    };
    Ok(Reply::Sequence(names.iter().map(confirm).collect()))
}

/// Whether a subscription receives published messages. A missing permission is an error, unless the
/// subscription also matches keyspace or Sentinel events.
fn gets_messages(
    node: &GuardedBackend,
    kind: SubscriptionKind,
    name: &Bytes,
    matches_keyspace: bool,
) -> Result<bool, Failure> {
    let (read, bucket) = (&[Permission::Read], channels::bucket());
    match (kind, matches_keyspace || sentinel::is_event(kind, name)) {
        (SubscriptionKind::Channel, true) => return Ok(false),
        (SubscriptionKind::Pattern, true) => {
            return Ok(node.allows(read, Resource::AnyKey(&bucket)));
        }
        (SubscriptionKind::Channel, false) => {
            node.authorize(read, Resource::Key(&channels::key(name)?))?;
        }
        (SubscriptionKind::Pattern, false) => node.authorize(read, Resource::AnyKey(&bucket))?,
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

/// Applies subscriber mode: replies to `PING` in message format, and rejects commands whose reply would be
/// indistinguishable from a message.
pub(crate) fn subscriber_mode_reply(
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
        _ if !client.is_subscriber_mode() => None,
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

fn kind(arguments: &[Bytes]) -> SubscriptionKind {
    if arguments[0][0].eq_ignore_ascii_case(&b'p') {
        SubscriptionKind::Pattern
    } else {
        SubscriptionKind::Channel
    }
}

fn confirmation(client: &Client, arguments: &[Bytes], name: Reply) -> Reply {
    let command = Reply::Bulk(arguments[0].to_ascii_lowercase().into());
    Reply::Push(vec![command, name, Reply::count(client.subscriptions.count())])
}
