//! `SUBSCRIBE` and its relatives, for keyspace notifications.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_core::protocol::request::RequestError;

use super::connection::DATABASES;
use crate::access::{On, WATCH};
use crate::resp::call::database;
use crate::resp::client::Client;
use crate::resp::failure::{Answer, Failure};
use crate::resp::front::Front;
use crate::resp::reply::Reply;
use crate::resp::subscriptions::Kind;

/// `SUBSCRIBE channel [channel …]` and `PSUBSCRIBE pattern [pattern …]`.
pub(crate) fn subscribe(front: &Front, client: &mut Client, arguments: &[Bytes]) -> Answer {
    let (kind, names) = (kind(arguments), &arguments[1..]);
    client.subscriptions.check_room_for(kind, names)?;
    front.backend.view().ring_as_member().ok_or(RequestError::NotMember)?;
    let mut followers = BTreeMap::new();
    for name in names {
        let numbers: Vec<u8> = (0..DATABASES).filter(|&it| kind.concerns(name, it)).collect();
        if numbers.is_empty() {
            return Err(Failure::err(
                "only keyspace notifications can be subscribed to, such as __keyevent@0__:expired or __keyspace@0__:KEY",
            ));
        }
        let is_named = numbers.len() == 1;
        for number in numbers {
            let bucket = database(front.database(number))?;
            if is_named {
                client.node.may_all(WATCH, On::Some(&bucket))?;
            }
            if client.node.allows(WATCH, On::Some(&bucket)) {
                let is_named = is_named || number == client.database;
                followers.insert(number, front.notifier.follow(bucket, is_named));
            }
        }
    }
    if followers.is_empty() {
        client.node.may_all(WATCH, On::Some(&database(front.database(client.database))?))?;
    }
    client.subscriptions.listen(&front.notifier, followers);
    let confirm = |name: &Bytes| {
        client.subscriptions.add(kind, name);
        confirmation(client, arguments, Reply::Bulk(name.clone()))
    };
    Ok(Reply::Several(names.iter().map(confirm).collect()))
}

/// `UNSUBSCRIBE [channel …]` and `PUNSUBSCRIBE [pattern …]`.
#[expect(clippy::unnecessary_wraps, reason = "the table has one type for all commands")]
pub(crate) fn unsubscribe(_front: &Front, client: &mut Client, arguments: &[Bytes]) -> Answer {
    let (kind, mut names) = (kind(arguments), arguments[1..].to_vec());
    if names.is_empty() {
        names.extend(client.subscriptions.names(kind).iter().cloned());
    }
    if names.is_empty() {
        return Ok(confirmation(client, arguments, Reply::Null));
    }
    let confirm = |name: Bytes| {
        client.subscriptions.remove(kind, &name);
        confirmation(client, arguments, Reply::Bulk(name))
    };
    Ok(Reply::Several(names.into_iter().map(confirm).collect()))
}

/// Refuses a command whose reply the client could not tell from other ones.
pub(crate) fn check_context(client: &Client, command: &str) -> Result<(), Failure> {
    let is_about_it = || command.ends_with("SUBSCRIBE");
    if client.transaction.is_open() && is_about_it() {
        return Err(Failure::err("Command not allowed inside a transaction"));
    }
    if client.only_listens() && !is_about_it() && !matches!(command, "PING" | "QUIT" | "RESET") {
        return Err(Failure::err(format!(
            "Can't execute '{}': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.to_lowercase()
        )));
    }
    Ok(())
}

fn kind(arguments: &[Bytes]) -> Kind {
    if arguments[0][0].eq_ignore_ascii_case(&b'p') { Kind::Pattern } else { Kind::Channel }
}

fn confirmation(client: &Client, arguments: &[Bytes], name: Reply) -> Reply {
    let command = Reply::Bulk(arguments[0].to_ascii_lowercase().into());
    Reply::Push(vec![command, name, Reply::count(client.subscriptions.count())])
}
