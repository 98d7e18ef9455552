//! The composition of a load: its operation mix and value sizes.

use std::str::FromStr;

use stator_client::human;

/// A kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationKind {
    Put,
    Get,
    /// Reads a value, then writes a new one with the returned context.
    Modify,
}

/// The mix of operations in a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mix {
    /// Each key is put once.
    Load,
    /// The percentages of puts and read-modify-writes; the rest are gets.
    Ratio { puts: u8, modifies: u8 },
}

impl Mix {
    const fn puts(puts: u8) -> Self {
        Self::Ratio { puts, modifies: 0 }
    }

    /// Whether the mix includes reads, so that its keys must exist beforehand.
    pub const fn has_reads(self) -> bool {
        match self {
            Self::Load => false,
            Self::Ratio { puts, .. } => puts < 100,
        }
    }

    /// Whether the mix includes puts that overwrite a value without reading it first.
    pub const fn has_blind_puts(self) -> bool {
        matches!(self, Self::Ratio { puts: 1.., .. })
    }

    pub const fn has_writes(self) -> bool {
        !matches!(self, Self::Ratio { puts: 0, modifies: 0 })
    }

    /// Maps a random number in `0..100` to an operation.
    pub(crate) const fn pick(self, roll: u8) -> OperationKind {
        match self {
            Self::Ratio { puts, modifies } if roll >= puts + modifies => OperationKind::Get,
            Self::Ratio { puts, .. } if roll >= puts => OperationKind::Modify,
            _ => OperationKind::Put,
        }
    }
}

impl std::fmt::Display for Mix {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Load => f.write_str("load"),
            Self::Ratio { modifies: 1.., .. } => f.write_str("f"),
            Self::Ratio { puts: 100, .. } => f.write_str("put"),
            Self::Ratio { puts: 0, .. } => f.write_str("get"),
            Self::Ratio { puts, .. } => write!(f, "{puts}/{}", 100 - puts),
        }
    }
}

impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!("{text:?} is not a mix: use put, get, load, a, b, c, f or 50/50 (PUTS/GETS)")
        };
        let (puts, gets) = match text {
            "load" => return Ok(Self::Load),
            "put" => return Ok(Self::puts(100)),
            "get" | "c" => return Ok(Self::puts(0)),
            "a" => return Ok(Self::puts(50)),
            "b" => return Ok(Self::puts(5)),
            "f" => return Ok(Self::Ratio { puts: 0, modifies: 50 }),
            "d" | "e" => {
                return Err(format!(
                    "YCSB's {text} inserts or scans, which is not supported: use a, b, c or f"
                ));
            }
            _ => text.split_once('/').ok_or_else(invalid)?,
        };
        let puts: u8 = puts.parse().map_err(|_| invalid())?;
        let gets: u8 = gets.parse().map_err(|_| invalid())?;
        if puts.checked_add(gets) != Some(100) {
            return Err(format!("{text:?} is not a mix: the two parts must add up to 100"));
        }
        Ok(Self::puts(puts))
    }
}

/// The range from which value sizes are drawn uniformly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueSize {
    pub min: usize,
    pub max: usize,
}

impl ValueSize {
    pub const fn fixed(size: usize) -> Self {
        Self { min: size, max: size }
    }
}

/// The load generator keeps one value of the largest size in memory.
const MAX_VALUE_BYTES: u64 = 4 << 30;

impl FromStr for ValueSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let size = |size: &str| {
            let bytes = human::bytes(size).ok_or_else(|| {
                format!("{text:?} is not a size: use bytes, 4KiB, or a range such as 100-4000")
            })?;
            let allowed = usize::try_from(bytes).ok().filter(|_| bytes <= MAX_VALUE_BYTES);
            allowed.ok_or_else(|| format!("{text:?} is too large: a value has at most 4 GiB"))
        };
        let Some((min, max)) = text.split_once('-') else { return size(text).map(Self::fixed) };
        let (min, max) = (size(min)?, size(max)?);
        if min > max {
            return Err(format!("{text:?} is not a range: {min} is more than {max}"));
        }
        Ok(Self { min, max })
    }
}

impl std::fmt::Display for ValueSize {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.min == self.max {
            return write!(f, "{}", self.min);
        }
        write!(f, "{}-{}", self.min, self.max)
    }
}

#[cfg(test)]
mod tests;
