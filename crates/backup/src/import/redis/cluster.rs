//! Finds the masters of a Redis Cluster.

use std::collections::BTreeMap;

use redis_protocol::redis_keyslot;
use redis_protocol::resp2::types::BytesFrame;
use stator_tool::failure::Failure;

use super::connection::Connection;

pub(in crate::import) const SLOTS: usize = 16_384;
/// How many slots are probed in one round trip.
const PROBES_IN_FLIGHT: usize = 1024;

/// Which master serves which slots.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SlotMap {
    /// By `host:port`.
    pub(super) masters: BTreeMap<String, Vec<u32>>,
    pub(super) unserved: Vec<u32>,
}

/// The address of each slot's master.
type Owners = Vec<Option<String>>;

impl SlotMap {
    /// None if the server is not in cluster mode.
    pub(super) async fn read(redis: &mut Connection) -> Result<Option<Self>, Failure> {
        // Every user may send HELLO, but servers before Redis 6 don't know it.
        let is_cluster = match redis.answer(&[b"HELLO", b"2"]).await? {
            BytesFrame::Array(fields) => Some(
                fields
                    .chunks(2)
                    .any(|field| field.iter().map(text).eq([Some("mode"), Some("cluster")])),
            ),
            _ => None,
        };
        if is_cluster == Some(false) {
            return Ok(None);
        }
        let owners = match redis.answer(&[b"CLUSTER", b"SLOTS"]).await? {
            BytesFrame::Array(ranges) => {
                let own_id = redis.answer(&[b"CLUSTER", b"MYID"]).await?;
                let owners = owners(&ranges, &own_id, redis.server());
                owners.ok_or_else(|| redis.not_understood("CLUSTER SLOTS"))?
            }
            _ if is_cluster.is_none() => return Ok(None),
            _ => probe(redis).await?,
        };
        let mut map = Self::default();
        for (slot, owner) in (0..).zip(owners) {
            match owner {
                Some(master) => map.masters.entry(master).or_default().push(slot),
                None => map.unserved.push(slot),
            }
        }
        Ok(Some(map))
    }
}

/// Whether a master is giving keys to another one. False if the user may not ask.
pub(super) async fn is_migrating(redis: &mut Connection) -> Result<bool, Failure> {
    let nodes = redis.answer(&[b"CLUSTER", b"NODES"]).await?;
    Ok(text(&nodes).is_some_and(|nodes| nodes.contains("->-")))
}

/// Reads the reply to `CLUSTER SLOTS`.
fn owners(ranges: &[BytesFrame], own_id: &BytesFrame, server: &str) -> Option<Owners> {
    use BytesFrame::{Array, Integer};

    let mut owners = vec![None; SLOTS];
    for range in ranges {
        let Array(range) = range else { return None };
        let [Integer(first), Integer(last), Array(master), ..] = &range[..] else { return None };
        let [host, Integer(port), rest @ ..] = &master[..] else { return None };
        // The address that was given works, which behind a tunnel or NAT the announced one does not.
        let master = if rest.first() == Some(own_id) {
            server.to_owned()
        } else {
            address(text(host).unwrap_or_default(), &port.to_string(), server)
        };
        let slots = usize::try_from(*first).ok()?..=usize::try_from(*last).ok()?;
        owners.get_mut(slots)?.fill(Some(master));
    }
    Some(owners)
}

/// Finds the masters for a user who may only read: asks for a key in each slot, and follows the redirections.
async fn probe(redis: &mut Connection) -> Result<Owners, Failure> {
    let mut owners = Vec::with_capacity(SLOTS);
    for keys in key_of_each_slot().chunks(PROBES_IN_FLIGHT) {
        for key in keys {
            redis.prepare(&[b"TYPE", key.as_bytes()]);
        }
        redis.send().await?;
        for _ in keys {
            let BytesFrame::Error(error) = redis.reply().await? else {
                owners.push(Some(redis.server().to_owned()));
                continue;
            };
            let words: Vec<&str> = error.split(' ').collect();
            owners.push(match words[..] {
                ["MOVED", _, master] => {
                    let (host, port) = master.rsplit_once(':').unwrap_or_default();
                    Some(address(host, port, redis.server()))
                }
                ["CLUSTERDOWN", ..] => None,
                // A slot that is migrating still belongs to this master.
                ["ASK", ..] => Some(redis.server().to_owned()),
                _ => return Err(no_slot_map(redis.server(), &error)),
            });
        }
    }
    Ok(owners)
}

fn no_slot_map(server: &str, error: &str) -> Failure {
    Failure::new(format!("can't find the other masters of the Redis Cluster at {server}: {error}"))
        .try_next("grant the command in Redis: ACL SETUSER NAME +cluster|slots")
}

fn key_of_each_slot() -> Vec<String> {
    let (mut keys, mut missing) = (vec![String::new(); SLOTS], SLOTS);
    let mut number = 0_u32;
    while missing > 0 {
        let key = number.to_string();
        let known = &mut keys[usize::from(redis_keyslot(key.as_bytes()))];
        if known.is_empty() {
            *known = key;
            missing -= 1;
        }
        number += 1;
    }
    keys
}

/// `host:port`. A node that does not know its host is on that of the server which was asked.
fn address(host: &str, port: &str, server: &str) -> String {
    match host {
        "" | "?" => format!("{}:{port}", server.rsplit_once(':').map_or(server, |(host, _)| host)),
        _ if host.contains(':') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

fn text(frame: &BytesFrame) -> Option<&str> {
    let BytesFrame::BulkString(bytes) = frame else { return None };
    std::str::from_utf8(bytes).ok()
}
