//! The protobuf formats of backup files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use stator_client::human::clamp_time;
use stator_core::merkle::{LEAVES, LeafIndex, TreeSum};
use stator_core::object::{NameError, ObjectKey};
use stator_core::token::{Partition, PartitionCount, Token};

use crate::failure::Failure;

/// A backup's start time in whole seconds, which also serves as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(u64);

impl Time {
    /// Clamps times beyond the year 9999, which can only come from a damaged file.
    pub fn new(seconds: u64) -> Self {
        // Cap the value first, so that the addition can't overflow.
        Self::from_system_time(UNIX_EPOCH + Duration::from_secs(seconds.min(1 << 40)))
    }

    pub fn from_system_time(time: SystemTime) -> Self {
        Self(clamp_time(time).duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()))
    }

    pub(crate) const fn since_epoch(self) -> Duration {
        Duration::from_secs(self.0)
    }

    /// Parses a backup's file name, accepting only the canonical format.
    pub fn from_file_name(name: &str) -> Option<Self> {
        humantime::parse_rfc3339(name)
            .ok()
            .map(Self::from_system_time)
            .filter(|time| time.to_string() == name)
    }

    /// Returns this time, advanced if necessary to be later than `last`. Returns `None` if no later time
    /// exists.
    pub fn after(self, last: Option<Self>) -> Option<Self> {
        let Some(last) = last else { return Some(self) };
        Some(self.max(Self::new(last.0 + 1))).filter(|next| *next > last)
    }

    pub fn seconds_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(self.0)).fmt(f)
    }
}

/// A file of objects from any number of partitions.
#[derive(Clone, PartialEq, Message)]
pub struct Pack {
    #[prost(message, repeated, tag = "1")]
    pub objects: Vec<PackedObject>,
    /// Changes the pack's hash, and therefore its name, without changing its objects.
    #[prost(bytes = "bytes", tag = "2")]
    pub salt: Bytes,
}

impl Pack {
    /// Encodes the pack in chunks of about `chunk_bytes`. This works because concatenated protobuf messages
    /// merge into one.
    pub fn into_chunks(self, chunk_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
        let mut objects = self.objects.into_iter();
        let chunks = std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            while chunk.len() < chunk_bytes
                && let Some(object) = objects.next()
            {
                Self { objects: vec![object], salt: Bytes::new() }.encode_raw(&mut chunk);
            }
            (!chunk.is_empty()).then_some(chunk)
        });
        let salt = Self { objects: Vec::new(), salt: self.salt }.encode_to_vec();
        chunks.chain((!salt.is_empty()).then_some(salt))
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct PackedObject {
    #[prost(bytes = "bytes", tag = "1")]
    pub bucket: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The object's full state, in the nodes' encoding.
    #[prost(bytes = "bytes", tag = "3")]
    pub state: Bytes,
}

/// A backup's index entry for one Merkle leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leaf {
    pub sum: TreeSum,
    /// The index of the pack that holds the leaf's objects.
    pub pack: u32,
    /// The number of objects that have a value.
    pub objects: u32,
    /// The total size of the leaf's object states.
    pub bytes: u64,
}

/// One backup.
#[derive(Clone, PartialEq, Message)]
pub struct Backup {
    /// The start time, in seconds since the Unix epoch.
    #[prost(uint64, tag = "1")]
    began: u64,
    #[prost(uint32, tag = "2")]
    partitions: u32,
    #[prost(message, repeated, tag = "3")]
    pub packs: Vec<PackEntry>,
    #[prost(message, repeated, tag = "4")]
    indexes: Vec<Index>,
    /// The properties of each bucket, as JSON.
    #[prost(string, repeated, tag = "5")]
    pub buckets: Vec<String>,
    /// Users and limits, as a node encodes them.
    #[prost(string, tag = "6")]
    pub users: String,
    /// Human-readable descriptions of data that may be missing.
    #[prost(string, repeated, tag = "7")]
    pub gaps: Vec<String>,
    /// How many bytes this backup has added to the target.
    #[prost(uint64, tag = "8")]
    pub added_bytes: u64,
    /// The ids of the cluster's members.
    #[prost(fixed64, repeated, tag = "9")]
    pub members: Vec<u64>,
    /// The drop count of each bucket that has ever been dropped. Packed rows from any other generation of the
    /// bucket are ignored.
    #[prost(message, repeated, tag = "10")]
    pub drops: Vec<Drops>,
    /// The numbers of the strong Redis databases below 16. `None` if an older version didn't record them.
    #[prost(bytes = "vec", optional, tag = "11")]
    pub strong_databases: Option<Vec<u8>>,
    /// The buckets that were dropped while the backup ran. Each also has an entry in `gaps`.
    #[prost(bytes = "bytes", repeated, tag = "12")]
    pub missing_buckets: Vec<Bytes>,
    /// The cluster's id. Empty if an older version didn't record it.
    #[prost(string, tag = "13")]
    pub cluster: String,
    /// Whether the operator has asked to leave out the other regions. That has an entry in `gaps`.
    #[prost(bool, tag = "14")]
    pub skips_regions: bool,
}

/// The number of times that a bucket has been dropped.
#[derive(Clone, PartialEq, Message)]
pub struct Drops {
    #[prost(bytes = "bytes", tag = "1")]
    pub bucket: Bytes,
    #[prost(uint64, tag = "2")]
    pub count: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct PackEntry {
    #[prost(string, tag = "1")]
    pub name: String,
    /// The total size of the pack's states when it was written.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
}

/// A partition's leaves, stored as parallel lists with one entry per leaf.
#[derive(Clone, PartialEq, Message)]
struct Index {
    #[prost(uint32, tag = "1")]
    partition: u32,
    /// The maximum of the collection round and all strong keys' versions and fencing tokens.
    #[prost(uint64, tag = "2")]
    highest: u64,
    #[prost(uint32, repeated, tag = "3")]
    leaves: Vec<u32>,
    #[prost(uint32, repeated, tag = "4")]
    packs: Vec<u32>,
    #[prost(bytes = "bytes", tag = "5")]
    sums: Bytes,
    #[prost(uint32, repeated, tag = "6")]
    objects: Vec<u32>,
    #[prost(uint64, repeated, tag = "7")]
    bytes: Vec<u64>,
}

/// A backup's leaves, by partition.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    pub partitions: BTreeMap<u32, PartitionContents>,
}

#[derive(Clone, Debug, Default)]
pub struct PartitionContents {
    pub max_version: u64,
    pub leaves: BTreeMap<u16, Leaf>,
}

impl PartitionContents {
    /// The sums of all leaves, in order.
    pub fn sums(&self) -> Vec<TreeSum> {
        let mut sums = vec![TreeSum::default(); LEAVES];
        self.leaves.iter().for_each(|(&leaf, entry)| sums[usize::from(leaf)] = entry.sum);
        sums
    }
}

impl Contents {
    pub fn leaves(&self) -> impl Iterator<Item = (u32, u16, &Leaf)> {
        let partitions = self.partitions.iter();
        partitions.flat_map(|(&partition, contents)| {
            contents.leaves.iter().map(move |(&leaf, entry)| (partition, leaf, entry))
        })
    }

    pub fn objects(&self) -> u64 {
        self.leaves().map(|(_, _, leaf)| u64::from(leaf.objects)).sum()
    }

    pub fn bytes(&self) -> u64 {
        self.leaves().fold(0, |sum, (_, _, leaf)| sum.saturating_add(leaf.bytes))
    }

    /// The highest version or fencing token that a strong key has ever had.
    pub fn max_version(&self) -> u64 {
        self.partitions.values().map(|contents| contents.max_version).max().unwrap_or_default()
    }
}

impl Backup {
    pub fn new(started_at: Time, partitions: u32) -> Self {
        Self { began: started_at.0, partitions, ..Self::default() }
    }

    pub fn started_at(&self) -> Time {
        Time::new(self.began)
    }

    /// Overrides the start time with the time from the file name, since the file may have been renamed.
    pub fn with_time(self, time: Time) -> Self {
        Self { began: time.0, ..self }
    }

    pub fn pack_names(&self) -> BTreeSet<String> {
        self.packs.iter().map(|pack| pack.name.clone()).collect()
    }

    /// Whether it is a backup of the cluster with this id and these members, as far as it tells.
    pub fn is_of_cluster(&self, id: &str, members: &[u64]) -> bool {
        if !self.cluster.is_empty() && !id.is_empty() {
            return self.cluster == id;
        }
        self.members.is_empty() || self.members.iter().any(|member| members.contains(member))
    }

    /// Whether it may lack data that the cluster had. A bucket that was dropped meanwhile is gone there too.
    pub const fn has_gaps(&self) -> bool {
        self.gaps.len() > self.missing_buckets.len()
    }

    /// Fails if it has a gap that nobody has asked for.
    pub fn check(&self) -> Result<(), Failure> {
        if self.gaps.len() <= self.missing_buckets.len() + usize::from(self.skips_regions) {
            return Ok(());
        }
        let gaps = self.gaps.join("; ");
        Err(Failure::new(format!("the backup of {} has gaps: {gaps}", self.started_at())))
    }

    /// The number of partitions, or `None` if the file is damaged.
    pub fn partitions(&self) -> Option<PartitionCount> {
        PartitionCount::new(self.partitions).ok()
    }

    pub fn set_contents(&mut self, contents: &Contents) {
        let index = |(&partition, contents): (&u32, &PartitionContents)| Index {
            partition,
            highest: contents.max_version,
            leaves: contents.leaves.keys().copied().map(u32::from).collect(),
            packs: contents.leaves.values().map(|leaf| leaf.pack).collect(),
            sums: contents
                .leaves
                .values()
                .flat_map(|leaf| leaf.sum.to_bits().to_be_bytes())
                .collect(),
            objects: contents.leaves.values().map(|leaf| leaf.objects).collect(),
            bytes: contents.leaves.values().map(|leaf| leaf.bytes).collect(),
        };
        self.indexes = contents.partitions.iter().map(index).collect();
    }

    /// Decodes the partition indexes. Returns `None` if the file is damaged.
    pub fn contents(&self) -> Option<Contents> {
        let mut contents = Contents::default();
        for index in &self.indexes {
            let (sums, rest) = index.sums.as_chunks::<16>();
            let count = index.leaves.len();
            let counts = [sums.len(), index.packs.len(), index.objects.len(), index.bytes.len()];
            if !rest.is_empty() || counts.iter().any(|other| *other != count) {
                return None;
            }
            let mut leaves = BTreeMap::new();
            for (i, sum) in sums.iter().enumerate() {
                let leaf = u16::try_from(index.leaves[i]).ok().and_then(LeafIndex::new)?;
                let pack = index.packs[i];
                if pack as usize >= self.packs.len() {
                    return None;
                }
                let sum = TreeSum::from_bits(u128::from_be_bytes(*sum));
                let (objects, bytes) = (index.objects[i], index.bytes[i]);
                leaves.insert(leaf.get(), Leaf { sum, pack, objects, bytes });
            }
            let partition = PartitionContents { max_version: index.highest, leaves };
            contents.partitions.insert(index.partition, partition);
        }
        Some(contents)
    }

    /// Removes the packs that no leaf refers to, and renumbers the rest.
    pub fn remove_unused_packs(&mut self, contents: &mut Contents) {
        let used: BTreeSet<u32> = contents.leaves().map(|(_, _, leaf)| leaf.pack).collect();
        let new_indexes: BTreeMap<u32, u32> = used.iter().copied().zip(0..).collect();
        let packs = std::mem::take(&mut self.packs).into_iter().zip(0_u32..);
        self.packs = packs.filter(|(_, i)| used.contains(i)).map(|(pack, _)| pack).collect();
        for partition in contents.partitions.values_mut() {
            partition.leaves.values_mut().for_each(|leaf| leaf.pack = new_indexes[&leaf.pack]);
        }
    }
}

/// Returns an object's partition and Merkle leaf.
pub fn locate(partitions: PartitionCount, object: &PackedObject) -> (Partition, LeafIndex) {
    let token = object
        .name()
        .map_or_else(|_| Token::for_key(&object.bucket, &object.key), |name| name.token());
    (partitions.partition_of(token), LeafIndex::for_token(partitions, token))
}

impl PackedObject {
    /// The key of the object or member row.
    pub fn name(&self) -> Result<ObjectKey, NameError> {
        ObjectKey::from_encoded_parts(self.bucket.clone(), self.key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pack_chunks_concatenate_to_encoding() {
        let object = |size: usize| PackedObject {
            bucket: "b".into(),
            key: size.to_string().into(),
            state: vec![7; size].into(),
        };
        for (salt, count) in [("", 3), ("salt", 4)] {
            let pack = Pack { objects: [0, 60, 60, 500, 1].map(object).into(), salt: salt.into() };
            let chunks: Vec<Vec<u8>> = pack.clone().into_chunks(100).collect();
            assert_eq!((chunks.len(), chunks.concat()), (count, pack.encode_to_vec()));
        }
    }

    #[test]
    fn time_is_clamped_to_year_9999() {
        let last = Backup { began: u64::MAX, ..Backup::default() }.started_at();
        assert_eq!(last.to_string(), "9999-12-31T23:59:59Z");
        assert_eq!(Time::from_file_name("9999-12-31T23:59:59Z"), Some(last));
        assert_eq!(Time(1).after(Some(last)), None);
        for name in ["10000-01-01T00:00:00Z", "1969-12-31T23:59:59Z", "2026-01-01 00:00:00"] {
            assert_eq!(Time::from_file_name(name), None, "{name}");
        }
    }

    #[test]
    fn backup_round_trips_without_unused_packs() {
        let leaf = |pack: u32| Leaf {
            sum: TreeSum::from_bits(u128::from(pack) + 1),
            pack,
            objects: 2,
            bytes: 3,
        };
        let leaves = BTreeMap::from([(7, leaf(2)), (4095, leaf(0))]);
        let partition = PartitionContents { max_version: 9, leaves };
        let mut contents = Contents { partitions: [(3, partition)].into() };
        let pack = |name: &str| PackEntry { name: name.to_owned(), bytes: 1 };
        let mut backup = Backup::new(Time(1_800_000_000), 8);
        backup.packs = ["a", "b", "c"].map(pack).into();
        backup.remove_unused_packs(&mut contents);
        backup.set_contents(&contents);
        let decoded = Backup::decode(&backup.encode_to_vec()[..]).expect("it was encoded");
        let names: Vec<&str> = decoded.packs.iter().map(|pack| &*pack.name).collect();
        assert_eq!(names, ["a", "c"]);
        let contents = decoded.contents().expect("a valid index");
        assert_eq!(contents.partitions[&3].leaves[&7], Leaf { pack: 1, ..leaf(2) });
        assert_eq!((contents.objects(), contents.bytes(), contents.max_version()), (4, 6, 9));
        assert_eq!(
            Time::from_file_name(&decoded.started_at().to_string()),
            Some(decoded.started_at())
        );
    }
}
