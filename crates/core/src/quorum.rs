//! N, R, W and related options, which set how many replicas must respond to a request (section 4.5 of the
//! paper).
//!
//! Quorums are validated before a request is sent, so an impossible one can't be constructed (rule 8).

/// How many responses a request requires, as a number or a keyword.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Level {
    Count(u8),
    One,
    /// More than half of the replicas that exist.
    Quorum,
    /// All replicas that exist.
    All,
}

impl Level {
    /// R and W, unless the request or its bucket sets them. Two majorities overlap, however many replicas there are.
    const DEFAULT: Self = Self::Quorum;

    /// The number of responses required when `n` replicas exist.
    const fn to_count(self, n: u8) -> u8 {
        match self {
            Self::Count(count) => count,
            Self::One => 1,
            Self::Quorum => n / 2 + 1,
            Self::All => n,
        }
    }
}

impl std::str::FromStr for Level {
    type Err = InvalidLevel;

    fn from_str(text: &str) -> Result<Self, InvalidLevel> {
        match text {
            _ if text.eq_ignore_ascii_case("one") => Ok(Self::One),
            _ if text.eq_ignore_ascii_case("quorum") => Ok(Self::Quorum),
            _ if text.eq_ignore_ascii_case("all") => Ok(Self::All),
            _ => text.parse().map(Self::Count).map_err(|_| InvalidLevel(text.to_owned())),
        }
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::One => f.write_str("one"),
            Self::Quorum => f.write_str("quorum"),
            Self::All => f.write_str("all"),
        }
    }
}

/// The error for a string that is not a valid [`Level`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a quorum: use a number from 0 to 255, or one, quorum or all")]
pub struct InvalidLevel(pub String);

/// Whether healthy fallbacks may substitute for primaries (the paper, 4.6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum QuorumMode {
    /// Uses the first N healthy nodes, so that writes are always possible.
    #[default]
    Sloppy,
    /// Uses only the N primaries.
    Strict,
}

/// The quorums set by a request or a bucket. Unset options fall back from the request to the bucket, and then
/// to the defaults: `r=quorum w=quorum dw=w pr=0 pw=0 node_confirms=w region_confirms=1`, sloppy. Replicas
/// count within one region.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumSettings {
    /// Replicas that must respond to a read.
    pub r: Option<Level>,
    /// Primaries that must respond to a read.
    pub pr: Option<Level>,
    /// Replicas that must acknowledge a write.
    pub w: Option<Level>,
    /// Primaries that must acknowledge a write.
    pub pw: Option<Level>,
    /// Replicas that must have the write on disk.
    pub dw: Option<Level>,
    /// Distinct nodes that must acknowledge a write.
    pub node_confirms: Option<Level>,
    /// Regions in which a write must reach its quorum.
    pub region_confirms: Option<Level>,
    pub mode: Option<QuorumMode>,
}

/// The [`QuorumSettings`] in the Rust client's `RequestOptions`. Programs write this struct out, so it can get no
/// more fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumOptions {
    pub r: Option<Level>,
    pub pr: Option<Level>,
    pub w: Option<Level>,
    pub pw: Option<Level>,
    pub dw: Option<Level>,
    pub node_confirms: Option<Level>,
    pub mode: Option<QuorumMode>,
}

impl From<QuorumOptions> for QuorumSettings {
    fn from(QuorumOptions { r, pr, w, pw, dw, node_confirms, mode }: QuorumOptions) -> Self {
        Self { r, pr, w, pw, dw, node_confirms, region_confirms: None, mode }
    }
}

impl QuorumSettings {
    /// Caps the write quorums for a ring that has only `existing` replicas. Use this only if the write also
    /// goes to another ring with the full quorum.
    #[must_use]
    pub fn capped_to(&self, existing: u8) -> Self {
        let cap = |level: Option<Level>| {
            level.map(|level| match level {
                Level::Count(count) => Level::Count(count.min(existing)),
                keyword => keyword,
            })
        };
        let (w, pw) = (cap(self.w), cap(self.pw));
        let (dw, node_confirms) = (cap(self.dw), cap(self.node_confirms));
        Self { w, pw, dw, node_confirms, ..*self }
    }
}

/// A quorum that can never be met.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImpossibleQuorum {
    /// The request requires more responses than the bucket has replicas.
    #[error("{name}={requested} can't be met: the bucket keeps n={n} replicas")]
    MoreThanReplicas {
        /// The option: `r`, `w`, `pr`, `pw`, `dw` or `node_confirms`.
        name: &'static str,
        requested: u8,
        n: u8,
    },
    /// A sub-quorum exceeds its total, for example `pr` > `r`.
    #[error(
        "{name}={requested} can't be met: the request waits for only {total_name}={total} answers"
    )]
    MoreThanTotal {
        /// The option: `pr`, `pw`, `dw` or `node_confirms`.
        name: &'static str,
        requested: u8,
        /// `r` or `w`.
        total_name: &'static str,
        total: u8,
    },
    /// The request requires no response at all.
    #[error("{name}=0 waits for no replica: use at least 1")]
    Zero {
        /// `r`, `w` or `region_confirms`.
        name: &'static str,
    },
    /// The request or its bucket waits for more regions than there are.
    #[error(
        "region_confirms={requested} can't be met: the cluster has {regions} {}. Ask for fewer, in the request or with `stator bucket set`",
        if *regions == 1 { "region" } else { "regions" }
    )]
    MoreThanRegions { requested: u8, regions: u8 },
}

/// Resolves `region_confirms`. Of the cluster's `regions`, only those `in_service` count for a keyword. Unlike
/// other defaults, a bucket's number is never capped, since it promises that a write outlives its region.
pub const fn resolve_region_confirms(
    level: Level,
    regions: u8,
    in_service: u8,
) -> Result<u8, ImpossibleQuorum> {
    match level.to_count(in_service) {
        0 => Err(ImpossibleQuorum::Zero { name: "region_confirms" }),
        requested if requested > regions => {
            Err(ImpossibleQuorum::MoreThanRegions { requested, regions })
        }
        count => Ok(count),
    }
}

/// A bucket's configured replica count, and how many replicas the ring can actually provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaCount {
    /// The bucket's `n`.
    pub configured: u8,
    /// `n`, or the number of members if that is less.
    pub existing: u8,
}

impl ReplicaCount {
    /// Resolves one option to a number of responses. A level set by the request must be possible with the
    /// bucket's `n`; a default is capped at the existing replicas.
    fn resolve(
        self,
        name: &'static str,
        requested: Option<Level>,
        bucket: Option<Level>,
        default: Level,
    ) -> Result<u8, ImpossibleQuorum> {
        let Some(level) = requested else {
            return Ok(bucket.unwrap_or(default).to_count(self.existing).min(self.existing));
        };
        let count = level.to_count(self.existing);
        if count > self.configured {
            return Err(ImpossibleQuorum::MoreThanReplicas {
                name,
                requested: count,
                n: self.configured,
            });
        }
        Ok(count)
    }
}

/// The quorum of a read: `1 ≤ r ≤ n`, `pr ≤ r`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadQuorum {
    r: u8,
    pr: u8,
    mode: QuorumMode,
}

impl ReadQuorum {
    /// Resolves a request's quorum, using the bucket's settings for unset options.
    pub fn resolve(
        count: ReplicaCount,
        requested: &QuorumSettings,
        bucket: &QuorumSettings,
    ) -> Result<Self, ImpossibleQuorum> {
        let r = count.resolve("r", requested.r, bucket.r, Level::DEFAULT)?;
        if r == 0 {
            return Err(ImpossibleQuorum::Zero { name: "r" });
        }
        let pr = resolve_sub_quorum(
            count,
            "pr",
            requested.pr,
            bucket.pr,
            Level::Count(0),
            Total { name: "r", count: r, is_requested: requested.r.is_some() },
        )?;
        let mode = requested.mode.or(bucket.mode).unwrap_or_default();
        Ok(Self { r: r.max(pr), pr, mode })
    }

    /// Replicas that must respond.
    pub const fn r(self) -> u8 {
        self.r
    }

    /// Primaries that must respond.
    pub const fn pr(self) -> u8 {
        self.pr
    }

    pub const fn mode(self) -> QuorumMode {
        self.mode
    }
}

/// The quorum of a write: `1 ≤ w ≤ n`; `pw`, `dw`, `node_confirms` ≤ w.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteQuorum {
    w: u8,
    pw: u8,
    dw: u8,
    node_confirms: u8,
    mode: QuorumMode,
}

impl WriteQuorum {
    /// Resolves a request's quorum, using the bucket's settings for unset options.
    pub fn resolve(
        count: ReplicaCount,
        requested: &QuorumSettings,
        bucket: &QuorumSettings,
    ) -> Result<Self, ImpossibleQuorum> {
        let w = count.resolve("w", requested.w, bucket.w, Level::DEFAULT)?;
        if w == 0 {
            return Err(ImpossibleQuorum::Zero { name: "w" });
        }
        let total = Total { name: "w", count: w, is_requested: requested.w.is_some() };
        let pw = resolve_sub_quorum(count, "pw", requested.pw, bucket.pw, Level::Count(0), total)?;
        let dw = resolve_sub_quorum(count, "dw", requested.dw, bucket.dw, Level::Count(w), total)?;

        let node_confirms = resolve_sub_quorum(
            count,
            "node_confirms",
            requested.node_confirms,
            bucket.node_confirms,
            Level::Count(w),
            total,
        )?;
        let mode = requested.mode.or(bucket.mode).unwrap_or_default();
        Ok(Self { w: w.max(pw).max(dw).max(node_confirms), pw, dw, node_confirms, mode })
    }

    /// Replicas that must acknowledge.
    pub const fn w(self) -> u8 {
        self.w
    }

    /// Primaries that must acknowledge.
    pub const fn pw(self) -> u8 {
        self.pw
    }

    /// Replicas that must have the write on disk.
    pub const fn dw(self) -> u8 {
        self.dw
    }

    /// Distinct nodes that must acknowledge.
    pub const fn node_confirms(self) -> u8 {
        self.node_confirms
    }

    pub const fn mode(self) -> QuorumMode {
        self.mode
    }
}

/// The resolved `r` or `w` that a sub-quorum is part of.
#[derive(Clone, Copy)]
struct Total {
    name: &'static str,
    count: u8,
    /// Whether the request set it, rather than the bucket or a default.
    is_requested: bool,
}

/// Resolves a sub-quorum (`pr` of `r`, `dw` of `w`). One that exceeds the total raises it, unless the request sets
/// the total. That caps a bucket's sub-quorum, and is an error beside the request's own.
fn resolve_sub_quorum(
    count: ReplicaCount,
    name: &'static str,
    requested: Option<Level>,
    bucket: Option<Level>,
    default: Level,
    total: Total,
) -> Result<u8, ImpossibleQuorum> {
    let required = count.resolve(name, requested, bucket, default)?;
    if required <= total.count || !total.is_requested {
        return Ok(required);
    }
    if requested.is_none() {
        return Ok(total.count);
    }
    Err(ImpossibleQuorum::MoreThanTotal {
        name,
        requested: required,
        total_name: total.name,
        total: total.count,
    })
}

/// The responses that a quorum needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Number of distinct nodes that must respond.
    pub total: u8,
    /// Number of responses that must come from primaries.
    pub primaries: u8,
    /// Number of nodes that must have the write on disk.
    pub durable: u8,
}

impl From<ReadQuorum> for Thresholds {
    fn from(quorum: ReadQuorum) -> Self {
        Self { total: quorum.r(), primaries: quorum.pr(), durable: 0 }
    }
}

impl From<WriteQuorum> for Thresholds {
    fn from(quorum: WriteQuorum) -> Self {
        // Each node counts once towards `total`, so `node_confirms` needs no count of its own.
        let total = quorum.w().max(quorum.node_confirms());
        Self { total, primaries: quorum.pw(), durable: quorum.dw() }
    }
}

#[cfg(test)]
mod tests;
