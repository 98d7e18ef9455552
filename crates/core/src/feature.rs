//! Features that older nodes may lack during a rolling upgrade.
//!
//! A node announces two numbers. Its protocol version, sent in the handshake, covers connection features. Its
//! feature level, sent in heartbeats, covers the rest. Other code must call [`supports`] instead of comparing
//! these numbers.
//!
//! To add a feature, add a row with the next number. This build announces the highest numbers in the table.

/// A version number announced by a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerVersion {
    /// The peer protocol, from a handshake.
    Protocol(u32),
    /// The feature level, from a heartbeat.
    Level(u32),
}

macro_rules! features {
    ($($(#[$doc:meta])+ $name:ident = $kind:ident($number:literal),)+) => {
        /// A capability that not all releases have.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])+ $name,)+
        }

        /// The first version that has each feature, in the order of the variants.
        const FIRST_VERSIONS: &[PeerVersion] = &[$(PeerVersion::$kind($number),)+];
    };
}

features! {
    /// A chunked message may be larger than a frame.
    LargeMessages = Protocol(5),

    /// The node reads [`DataFormat::SECOND`].
    SecondFormat = Level(6),
    /// An old owner that has dropped a partition says so in exchanges.
    ReleasedReplicas = Level(6),
    /// Regions, and `region_confirms`.
    Regions = Level(7),
    /// Listings between two keys and in descending order.
    KeyRanges = Level(7),
    /// A sorted set's index counts the members in a range, and finds them by position.
    RankPositions = Level(7),
    /// The minting replica spares the updates that a trim, `GETDEL` or `RENAME` hasn't seen.
    ConditionalRemovals = Level(7),
    /// The node reads [`DataFormat::THIRD`].
    ThirdFormat = Level(8),
    /// The node reads [`DataFormat::FOURTH`].
    FourthFormat = Level(9),
}

/// The format number of a data directory. A release refuses directories with a higher number than it knows
/// (rule 29).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataFormat(pub u8);

impl DataFormat {
    /// Opens in all releases up to `07872f8f`.
    pub const FIRST: Self = Self(1);
    /// May contain cancelled ring changes, conversions that a ring decides, and the ranks of collections.
    pub const SECOND: Self = Self(2);
    /// May contain renewed plain values, and the tie numbers and deleted types of commands.
    pub const THIRD: Self = Self(3);
    /// May contain a stamp for each property and limit, a ring that awaits its first commit, and the record of a restore.
    pub const FOURTH: Self = Self(4);
    /// The newest format that this build reads.
    pub const CURRENT: Self = Self::FOURTH;

    /// The formats to which a node may rise, newest first, each with the feature of the releases that read it.
    pub const UPGRADES: [(Self, Feature); 3] = [
        (Self::FOURTH, Feature::FourthFormat),
        (Self::THIRD, Feature::ThirdFormat),
        (Self::SECOND, Feature::SecondFormat),
    ];
}

/// The oldest peer protocol that this build speaks, which is that of 0.2.0. Its feature level is 5.
pub const MIN_PROTOCOL: u32 = 4;
/// The newest peer protocol of this build.
pub const PROTOCOL: u32 = highest_numbers().0;
/// The feature level of this build.
pub const FEATURE_LEVEL: u32 = highest_numbers().1;

const fn highest_numbers() -> (u32, u32) {
    let (mut protocol, mut level, mut versions) = (0, 0, FIRST_VERSIONS);
    while let [version, rest @ ..] = versions {
        match *version {
            PeerVersion::Protocol(number) if number > protocol => protocol = number,
            PeerVersion::Level(number) if number > level => level = number,
            _ => {}
        }
        versions = rest;
    }
    (protocol, level)
}

/// Whether a peer that has announced this version has the feature.
///
/// # Panics
///
/// Panics if `peer` is a protocol version but the feature is gated on a level, or vice versa.
#[inline]
pub const fn supports(peer: PeerVersion, feature: Feature) -> bool {
    match (peer, FIRST_VERSIONS[feature as usize]) {
        (PeerVersion::Protocol(number), PeerVersion::Protocol(first))
        | (PeerVersion::Level(number), PeerVersion::Level(first)) => number >= first,
        _ => panic!("the feature depends on the other kind of version"),
    }
}
