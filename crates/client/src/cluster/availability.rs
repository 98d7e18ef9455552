//! The requests that currently fail, as predicted by the code that plans them.

use serde::{Deserialize, Serialize};

use super::{HealthState, MemberDocument, RegionDocument};
use crate::error::ClientError;
use crate::human::name_list;
use crate::transport::{Call, Client};

/// The requests that fail. The first four counts are numbers of partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Availability))]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the response")]
pub struct AvailabilityDocument {
    /// Where gets with the default quorum fail.
    pub unreadable: u32,
    /// Where puts with the default quorum fail.
    pub unwritable: u32,
    /// Where strong keys can be neither read nor written.
    pub without_majority: u32,
    /// Where strong puts may fail, for lack of a majority or of disk space.
    pub strong_unwritable: u32,
    /// The number of partitions of the ring.
    pub partitions: u32,
    /// Up to ten buckets that fail in more partitions, because of their `n` or their quorums.
    pub buckets: Vec<String>,
    /// The Redis databases that refuse requests until a `make-strong` is decided.
    pub closed_databases: Vec<u8>,
    /// Whether the cluster was founded with `join`, and serves nothing until its first commit.
    #[serde(default)]
    pub needs_first_commit: bool,
    /// Whether the ring has lost its majority, and needs a forced recovery.
    pub needs_recovery: bool,
    /// Whether a cancelled change has left partitions with too few owners.
    pub needs_rebalance: bool,
    /// Whether the ring change is halted, and its cancellation is not decided yet.
    #[serde(default)]
    pub is_cancelling: bool,
    /// Up to ten running members that can't reach other running members.
    #[serde(default)]
    pub broken_links: Vec<BrokenLinkDocument>,
    /// Up to ten running members that the node could not query, and assumes to be intact.
    #[serde(default)]
    pub unqueried: Vec<String>,
    /// The regions, if there are several. The counts cover those that are in service and can be reached.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<RegionDocument>,
}

/// A member that has lost contact with peers that the queried node considers up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = BrokenLink))]
#[non_exhaustive]
pub struct BrokenLinkDocument {
    /// Its name.
    pub node: String,
    /// The names of those peers.
    pub peers: Vec<String>,
}

impl AvailabilityDocument {
    /// The maximum length of each list of names.
    pub const MAX_NAMED: usize = 10;

    /// Sets [`Self::broken_links`] from each member's [silent peers](crate::NodeReport::silent_peers).
    pub fn find_broken_links(&mut self, members: &[(&MemberDocument, &[String])]) {
        let running = || members.iter().filter(|(member, _)| member.is_up() || member.is_leaving());
        let link = |(member, silent): &(&MemberDocument, &[String])| {
            let peers = running().filter(|(peer, _)| silent.contains(&peer.id));
            let peers: Vec<String> = peers.map(|(peer, _)| peer.name.clone()).collect();
            (!peers.is_empty()).then(|| BrokenLinkDocument { node: member.name.clone(), peers })
        };
        self.broken_links = running().filter_map(link).take(Self::MAX_NAMED).collect();
    }

    /// The best state that the cluster can be in, and a sentence that says which requests work.
    pub(super) fn describe(&self, has_space: bool) -> (HealthState, String) {
        if self.needs_first_commit {
            return (HealthState::Failing, "Nothing can be stored or read yet".to_owned());
        }
        let share = |count: u32| format!("{count} of {} partitions", self.partitions);
        let defaults = match (self.unreadable, self.unwritable) {
            (0, 0) => "Reads and writes work".to_owned(),
            (0, _) if !has_space => "Reads and deletes work; new values are refused".to_owned(),
            (0, writes) => format!("Reads work; writes fail in {}", share(writes)),
            (reads, 0) => format!("Writes work; reads fail in {}", share(reads)),
            (reads, writes) => format!("Reads fail in {}, and writes in {writes}", share(reads)),
        };
        let mut others = Vec::new();
        if self.without_majority > 0 {
            others.push(format!(
                "strong keys in {}, which need a majority of their owners",
                share(self.without_majority)
            ));
        }
        if self.strong_unwritable > self.without_majority {
            others.push(format!(
                "new values of strong keys in up to {}, and for some reads of them",
                share(self.strong_unwritable)
            ));
        }
        if !self.buckets.is_empty() {
            others.push(format!(
                "some keys of buckets with fewer replicas or stricter quorums, such as {}",
                name_list(&self.buckets)
            ));
        }
        others
            .extend(self.closed_databases.iter().map(|number| format!("Redis database {number}")));
        let others = others.join(", and for ");
        match (self.unreadable + self.unwritable, others.is_empty()) {
            (0, true) => (HealthState::Healthy, defaults),
            (0, false) => (HealthState::Degraded, format!("{defaults}, except for {others}")),
            (_, true) => (HealthState::Failing, defaults),
            (_, false) => {
                (HealthState::Failing, format!("{defaults}. Requests also fail for {others}"))
            }
        }
    }

    /// The procedures that are stuck, each with the way out.
    pub(super) fn problems(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let problems = [
            (
                self.needs_first_commit,
                "the cluster awaits its first commit",
                "Start the other nodes, run `stator cluster plan`, and commit",
            ),
            (
                self.needs_recovery,
                "too few members are left to choose the next ring",
                "Run `stator cluster recover --force`",
            ),
            (
                self.needs_rebalance,
                "a cancelled change has left partitions with too few owners",
                "Once the ring is settled, run `stator cluster rebalance`, and commit",
            ),
            (
                !self.closed_databases.is_empty(),
                "a `make-strong` is not decided yet",
                "The database opens within 20 s once a majority of the members is up. If a node of an older release began it, start or remove that node",
            ),
        ];
        problems
            .into_iter()
            .filter_map(|(applies, problem, action)| applies.then_some((problem, action)))
    }
}

impl Client {
    /// Asks the node which requests fail. Returns `None` if it has no ring, or is too old to say.
    pub async fn availability(&self) -> Result<Option<AvailabilityDocument>, ClientError> {
        #[derive(Deserialize)]
        struct Document {
            availability: Option<AvailabilityDocument>,
        }
        match self.fetch_json(Call::get("/v1/cluster?availability=true".to_owned())).await {
            Ok(Document { availability }) => Ok(availability),
            Err(ClientError::Problem(problem)) if problem.status == 400 => Ok(None),
            Err(error) => Err(error),
        }
    }
}
