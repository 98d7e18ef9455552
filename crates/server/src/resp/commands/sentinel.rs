//! `SENTINEL` and `ROLE`, which provide failover for clients configured for Redis Sentinel.
//!
//! Every node acts as a sentinel and names itself as the master while it is ready and has a quorum. A client that loses its
//! node queries the next sentinel, and so finds a reachable node without waiting for failure detection.

use std::net::IpAddr;

use bytes::Bytes;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, AdminResponse, MemberState, MemberStatus};
use stator_core::protocol::request::RequestError;
use stator_node::{Readiness, ServiceLevel};
use stator_redis::{CommandResult, Failure, Reply, glob};
use stator_status::regions::local_members;

use super::subcommands::other_subcommand;
use crate::resp::api_state::ApiState;
use crate::resp::channels::SubscriptionKind;

/// The master names listed by `SENTINEL MASTERS`. The other subcommands accept any name.
pub(in crate::resp) const MASTER_NAMES: [&str; 2] = ["mymaster", "stator"];

const SUBCOMMANDS: [&str; 6] = [
    "GET-MASTER-ADDR-BY-NAME <name>",
    "MASTER <name>",
    "MASTERS",
    "REPLICAS <name>",
    "SENTINELS <name>",
    "SLAVES <name>",
];

/// The channels on which clients expect Sentinel events. Only `+switch-master` is ever published.
const EVENTS: [&str; 11] = [
    "+switch-master",
    "switch-master",
    "+sdown",
    "-sdown",
    "+odown",
    "-odown",
    "+slave",
    "+sentinel",
    "+slave-reconf-done",
    "+replica-reconf-done",
    "+failover-end",
];

/// Whether a subscription matches a Sentinel event channel.
pub(super) fn is_event(kind: SubscriptionKind, name: &[u8]) -> bool {
    EVENTS.iter().any(|event| match kind {
        SubscriptionKind::Channel => name == event.as_bytes(),
        SubscriptionKind::Pattern => glob::matches(name, event.as_bytes()),
    })
}

/// A node that serves the Redis protocol.
#[derive(Clone)]
struct Endpoint {
    id: NodeId,
    host: String,
    port: String,
    is_up: bool,
}

pub(in crate::resp) struct Topology {
    local: Option<Endpoint>,
    master: Option<Endpoint>,
    /// All members but this node.
    sentinels: Vec<Endpoint>,
}

pub(in crate::resp) fn can_be_master(api: &ApiState) -> bool {
    api.backend.readiness() == Readiness::Ready
        && api.backend.service_level() != ServiceLevel::NoQuorum
}

/// `ROLE`: the role, the replication offset and the replicas.
pub(super) fn role() -> Reply {
    Reply::Array(vec![Reply::text("master"), Reply::Integer(0), Reply::Array(Vec::new())])
}

/// `SENTINEL subcommand [name]`.
pub(super) async fn sentinel(api: &ApiState, arguments: &[Bytes]) -> CommandResult {
    let subcommand = String::from_utf8_lossy(&arguments[1]).to_ascii_uppercase();
    if let [name] = &arguments[2..] {
        api.failover.record_name(name);
    }
    match (subcommand.as_str(), &arguments[2..]) {
        ("GET-MASTER-ADDR-BY-NAME", [_]) => {
            let address = |Endpoint { host, port, .. }| [host, port].map(Reply::text).into();
            Ok(Topology::fetch(api)
                .await?
                .master
                .map(address)
                .map_or(Reply::NullArray, Reply::Array))
        }
        ("MASTER", [name]) => Topology::fetch(api).await?.describe_master(name).ok_or_else(|| {
            Failure::refused("this node is not ready and reaches no other: ask another sentinel")
        }),
        ("MASTERS", []) => {
            let topology = Topology::fetch(api).await?;
            let describe = |name: &&str| topology.describe_master(name.as_bytes());
            Ok(Reply::Array(MASTER_NAMES.iter().filter_map(describe).collect()))
        }
        ("SENTINELS", [_]) => {
            let describe = |node: &Endpoint| {
                let flags = if node.is_up { "sentinel" } else { "s_down,sentinel,disconnected" };
                Reply::Map(node.fields(node.id.to_string().as_bytes(), flags))
            };
            Ok(Reply::Array(Topology::fetch(api).await?.sentinels.iter().map(describe).collect()))
        }
        // Report no replicas, since clients would require their role to be `slave`. Clients then read from
        // the master.
        ("REPLICAS" | "SLAVES", [_]) => Ok(Reply::Array(Vec::new())),
        (name, _) if SUBCOMMANDS.iter().any(|usage| usage.split(' ').next() == Some(name)) => {
            Err(Failure::wrong_arity(&format!("sentinel|{name}")))
        }
        _ => other_subcommand("SENTINEL", &SUBCOMMANDS, &arguments[1..]),
    }
}

impl Topology {
    pub(in crate::resp) async fn fetch(api: &ApiState) -> Result<Self, Failure> {
        let reply = api.backend.admin(AdminRequest::Status, api.config.request_timeout).await;
        let Ok(AdminResponse::Status(status)) = reply else {
            return Err(RequestError::Overloaded.into());
        };
        let (local, others): (Vec<_>, Vec<_>) = local_members(&api.backend.view(), &status.members)
            .partition(|member| member.id == api.backend.me());
        let mut local = local.into_iter().find_map(Endpoint::from_member);
        let mut sentinels: Vec<Endpoint> = others
            .into_iter()
            .filter(|member| matches!(member.state, MemberState::Up | MemberState::Down))
            .filter_map(Endpoint::from_member)
            .collect();
        // By default, the Redis API listens only on loopback, so the host advertised to peers may not work
        // for clients. Report the listen address instead.
        if let Some(local) = &mut local
            && api.listen_ip.is_loopback()
            && local.host != "localhost"
        {
            if !local.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
                sentinels.clear();
            }
            local.host = api.listen_ip.to_string();
        }
        let master = if can_be_master(api) {
            local.as_ref()
        } else {
            let silent = api.backend.silent_peers();
            sentinels.iter().filter(|node| node.is_up).min_by_key(|node| silent.contains(&node.id))
        };
        Ok(Self { master: master.cloned(), local, sentinels })
    }

    /// The old and new addresses for `+switch-master`, if a member is `gone`.
    pub(in crate::resp) fn switch_from(
        &self,
        before: &Self,
        gone: Option<NodeId>,
    ) -> Option<String> {
        let new = self.master.as_ref()?;
        let gone = before.sentinels.iter().chain(&before.local).find(|node| Some(node.id) == gone);
        let old = gone.filter(|old| old.id != new.id)?;
        Some(format!("{} {} {} {}", old.host, old.port, new.host, new.port))
    }

    fn describe_master(&self, name: &[u8]) -> Option<Reply> {
        let mut fields = self.master.as_ref()?.fields(name, "master");
        fields.extend([
            field("role-reported", "master"),
            field("config-epoch", "0"),
            field("num-slaves", "0"),
            field("num-other-sentinels", &self.sentinels.len().to_string()),
            field("quorum", "1"),
        ]);
        Some(Reply::Map(fields))
    }
}

impl Endpoint {
    fn from_member(member: &MemberStatus) -> Option<Self> {
        let (host, port) = member.addresses.resp.rsplit_once(':')?;
        Some(Self {
            id: member.id,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.to_owned(),
            is_up: member.state == MemberState::Up,
        })
    }

    fn fields(&self, name: &[u8], flags: &str) -> Vec<(Reply, Reply)> {
        vec![
            (Reply::text("name"), Reply::Bulk(Bytes::copy_from_slice(name))),
            field("ip", &self.host),
            field("port", &self.port),
            field("runid", &self.id.to_string()),
            field("flags", flags),
        ]
    }
}

fn field(name: &str, value: &str) -> (Reply, Reply) {
    (Reply::text(name), Reply::text(value))
}
