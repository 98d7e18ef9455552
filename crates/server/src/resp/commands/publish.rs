//! `PUBLISH` and `PUBSUB`.

use bytes::Bytes;
use stator_core::access::Permission;
use stator_core::protocol::request::RequestError;
use stator_node::Subscribers;
use stator_redis::{CommandResult, Failure, Reply};

use super::sentinel;
use super::subcommands::other_subcommand;
use crate::access::Resource;
use crate::resp::api_state::ApiState;
use crate::resp::channels::{self, SubscriptionKind};
use crate::resp::client::Client;

/// The maximum message size, kept low because each message is copied to every node.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

/// `PUBLISH channel message`. As in Redis Cluster, the reply counts only this node's subscribers.
pub(super) async fn publish(api: &ApiState, client: &Client, arguments: &[Bytes]) -> CommandResult {
    let [_, channel, payload] = arguments else { return Err(Failure::Syntax) };
    client.node.authorize(&[Permission::Write], Resource::Key(&channels::key(channel)?))?;
    // Clients trust these channels: a forged `+switch-master` would send them to another host.
    if channel.starts_with(b"__keyspace@")
        || channel.starts_with(b"__keyevent@")
        || sentinel::is_event(SubscriptionKind::Channel, channel)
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
    api.backend.view().ring_as_coordinator().ok_or(RequestError::NotMember)?;
    if let Some(peers) = &api.pubsub {
        peers.publish(channel, payload).await;
    }
    Ok(Reply::count(api.channels.deliver(channel, payload)))
}

/// `PUBSUB NUMSUB [channel …]`. Counts subscribers across the whole cluster, because socket.io uses the
/// result to determine how many servers will respond.
pub(super) async fn pubsub(api: &ApiState, client: &Client, arguments: &[Bytes]) -> CommandResult {
    if !arguments[1].eq_ignore_ascii_case(b"NUMSUB") {
        return other_subcommand("PUBSUB", &["NUMSUB [<channel> ...]"], &arguments[1..]);
    }
    let names = &arguments[2..];
    for name in names {
        client.node.authorize(&[Permission::Read], Resource::Key(&channels::key(name)?))?;
    }
    let remote = match &api.pubsub {
        Some(peers) => peers.count(names, api.config.request_timeout).await,
        None => vec![0; names.len()],
    };
    let counts = names.iter().zip(remote).flat_map(|(name, remote)| {
        let count = api.channels.count(name).saturating_add(remote as usize);
        [Reply::Bulk(name.clone()), Reply::count(count)]
    });
    Ok(Reply::Array(counts.collect()))
}
