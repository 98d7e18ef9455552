//! Finds the masters of a Redis Cluster.

use std::collections::BTreeMap;

use redis_protocol::redis_keyslot;
use redis_protocol::resp2::types::BytesFrame;
use stator_tool::failure::Failure;

use super::connection::Connection;

pub(in crate::import) const SLOTS: usize = 16_384;
/// How many slots are probed in one round trip.
const PROBES_IN_FLIGHT: usize = 1024;

/// The assignment of hash slots to masters.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SlotMap {
    /// Each master's slots, keyed by `host:port`.
    pub(super) masters: BTreeMap<String, Vec<u32>>,
    pub(super) unserved: Vec<u32>,
}

/// The address of each slot's master.
type Owners = Vec<Option<String>>;

impl SlotMap {
    /// Fetches the slot map. Returns `None` if the server is not in cluster mode.
    pub(super) async fn read(redis: &mut Connection) -> Result<Option<Self>, Failure> {
        // `HELLO` needs no permissions, but requires Redis 6 or later.
        let is_cluster = match redis.call(&[b"HELLO", b"2"]).await? {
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
        let owners = match redis.call(&[b"CLUSTER", b"SLOTS"]).await? {
            BytesFrame::Array(ranges) => {
                let own_id = redis.call(&[b"CLUSTER", b"MYID"]).await?;
                let owners = parse_slots(&ranges, &own_id, redis.server());
                owners.ok_or_else(|| redis.invalid_reply("CLUSTER SLOTS"))?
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

/// Whether the connected master is migrating slots to another one. Returns `false` if the user may not run
/// `CLUSTER NODES`.
pub(super) async fn is_migrating(redis: &mut Connection) -> Result<bool, Failure> {
    let nodes = redis.call(&[b"CLUSTER", b"NODES"]).await?;
    Ok(text(&nodes).is_some_and(|nodes| nodes.contains("->-")))
}

/// Parses the reply to `CLUSTER SLOTS`.
fn parse_slots(ranges: &[BytesFrame], own_id: &BytesFrame, server: &str) -> Option<Owners> {
    use BytesFrame::{Array, Integer};

    let mut owners = vec![None; SLOTS];
    for range in ranges {
        let Array(range) = range else { return None };
        let [Integer(first), Integer(last), Array(master), ..] = &range[..] else { return None };
        let [host, Integer(port), rest @ ..] = &master[..] else { return None };
        // Prefer the given address, since the announced one doesn't work behind a tunnel or NAT.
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

/// Discovers the masters without `CLUSTER SLOTS`, which a read-only user may not run. Requests a key in each
/// slot and records the redirections.
async fn probe(redis: &mut Connection) -> Result<Owners, Failure> {
    let mut owners = Vec::with_capacity(SLOTS);
    for keys in key_per_slot().chunks(PROBES_IN_FLIGHT) {
        for key in keys {
            redis.enqueue(&[b"TYPE", key.as_bytes()]);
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
                _ => return Err(slot_map_error(redis.server(), &error)),
            });
        }
    }
    Ok(owners)
}

fn slot_map_error(server: &str, error: &str) -> Failure {
    Failure::new(format!("can't find the other masters of the Redis Cluster at {server}: {error}"))
        .with_advice("grant the command in Redis: ACL SETUSER NAME +cluster|slots")
}

fn key_per_slot() -> Vec<String> {
    let (mut keys, mut missing) = (vec![String::new(); SLOTS], SLOTS);
    let mut number = 0_u32;
    while missing > 0 {
        let key = number.to_string();
        let slot_key = &mut keys[usize::from(redis_keyslot(key.as_bytes()))];
        if slot_key.is_empty() {
            *slot_key = key;
            missing -= 1;
        }
        number += 1;
    }
    keys
}

/// Formats `host:port`. An unknown host defaults to the host of `server`.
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
