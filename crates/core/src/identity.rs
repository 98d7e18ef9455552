//! Identifiers of nodes, clusters, boots, and the actors that mint versions.
//!
//! All ids are random, to rule out accidental reuse. Names and addresses are only labels (rule 19, lost
//! data).

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident, $int:ty, $width:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($int);

        impl $name {
            /// The id with these bits.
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
    /// Identifies a node. Generated when its `identity/` directory is created, and valid as long as that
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

/// How often a node has started, counted durably in `identity/`. If peers remember a higher number, the
/// identity was restored from a copy (rule 19).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootNumber(pub u64);

/// A random number for one start of a node. Two processes that run on copies of one identity may have the
/// same boot number, but they have different nonces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootNonce(pub u64);
