//! Identifiers of nodes, clusters, regions, rings, boots, and the actors that mint versions.
//!
//! Region ids, ring versions and boot numbers count up. All other ids are random, to rule out accidental reuse. Names and
//! addresses are only labels (rule 19, lost data).

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident, $int:ty, $width:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($int);

        impl $name {
            /// Creates an id from its raw bits.
            pub const fn new(bits: $int) -> Self {
                Self(bits)
            }

            /// The bits, as stored and sent.
            pub const fn get(self) -> $int {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!("{:0", $width, "x}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({:0", $width, "x})"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                <$int>::from_str_radix(text, 16).map(Self)
            }
        }
    };
}

hex_id!(
    /// Identifies a node. Generated with the node's `identity/` directory, and valid as long as the directory
    /// exists.
    NodeId, u64, "16"
);
hex_id!(
    /// The id under which a replica mints dots. Each partition's replica generates a new one at every start,
    /// and retires it permanently as soon as anything minted under it is dropped or lost (rule 1, actor ids).
    ActorId, u64, "16"
);
hex_id!(
    /// Identifies a cluster. Generated when the cluster is founded. A node refuses members of other clusters.
    ClusterId, u128, "32"
);

/// The number of times a node has started, persisted in `identity/`. If peers remember a higher number, the
/// identity was restored from a copy (safety rule 19).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootNumber(pub u64);

/// A random number generated on each boot. It distinguishes processes running on copies of the same identity,
/// whose boot numbers may be equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootNonce(pub u64);

/// The version of a ring. In version 1 the founder is the only member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RingVersion(pub u64);

impl RingVersion {
    /// Represents no ring, for a node that doesn't know one or a request that doesn't require one.
    pub const NONE: Self = Self(0);

    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Identifies a region for as long as it has members. A region that joins gets a higher id than the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegionId(pub u32);

impl RegionId {
    /// The founder's region.
    pub const FIRST: Self = Self(0);
    /// The region of a node that has none in the ring, because it has not joined yet or has left.
    pub const NONE: Self = Self(u32::MAX);
}
