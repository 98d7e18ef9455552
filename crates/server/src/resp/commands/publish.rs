//! `PUBLISH` and `PUBSUB`.

use bytes::Bytes;
use stator_core::access::Permission;
use stator_core::protocol::request::RequestError;
use stator_node::Subscribers;
use stator_redis::{CommandResult, Failure, Reply};

use super::about::other_subcommand;
use super::sentinel;
use crate::access::On;
use crate::resp::channels::{self, Kind};
use crate::resp::client::Client;
use crate::resp::front::Front;

/// A message is copied for every node.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// `PUBLISH channel message`. As in Redis Cluster, the reply counts only this node's subscribers.
pub(super) async fn publish(front: &Front, client: &Client, arguments: &[Bytes]) -> CommandResult {
    let [_, channel, payload] = arguments else { return Err(Failure::Syntax) };
    client.node.may_all(&[Permission::Write], On::Key(&channels::key(channel)?))?;
    // Clients trust these channels: a forged `+switch-master` would send them to another host.
    if channel.starts_with(b"__keyspace@")
        || channel.starts_with(b"__keyevent@")
        || sentinel::is_event(Kind::Channel, channel)
    {
        return Err(Failure::err(
            "this channel is reserved for keyspace notifications or Sentinel events: choose another name",
        ));
    }
    if payload.len() > MAX_MESSAGE_BYTES {
        return Err(Failure::err(format!(
            "a message may have at most {MAX_MESSAGE_BYTES} bytes: store it under a key, and publish the key"
        )));
    }
    client.node.check_value(&channels::bucket(), payload.len() as u64)?;
    front.backend.view().ring_as_coordinator().ok_or(RequestError::NotMember)?;
    if let Some(peers) = &front.pubsub {
        peers.publish(channel, payload).await;
    }
    Ok(Reply::count(front.channels.deliver(channel, payload)))
}

/// `PUBSUB NUMSUB [channel …]`, for the whole cluster: socket.io learns from it how many servers will respond.
pub(super) async fn pubsub(front: &Front, client: &Client, arguments: &[Bytes]) -> CommandResult {
    if !arguments[1].eq_ignore_ascii_case(b"NUMSUB") {
        return other_subcommand("PUBSUB", &["NUMSUB [<channel> ...]"], &arguments[1..]);
    }
    let names = &arguments[2..];
    for name in names {
        client.node.may_all(&[Permission::Read], On::Key(&channels::key(name)?))?;
    }
    let elsewhere = match &front.pubsub {
        Some(peers) => peers.count(names, front.config.request_timeout).await,
        None => vec![0; names.len()],
    };
    let counts = names.iter().zip(elsewhere).flat_map(|(name, elsewhere)| {
        let count = front.channels.count(name).saturating_add(elsewhere as usize);
        [Reply::Bulk(name.clone()), Reply::count(count)]
    });
    Ok(Reply::Array(counts.collect()))
}
