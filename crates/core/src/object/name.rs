//! The names of buckets, keys and objects: arbitrary bytes of limited length.

use std::fmt;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::StoreKey;
use crate::token::Token;

/// Why a bucket name or key is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("the {kind} is empty: it takes at least one byte")]
    Empty {
        /// `bucket` or `key`.
        kind: &'static str,
    },
    /// Longer than `max`.
    #[error("the {kind} has {len} bytes: at most {max} are allowed")]
    TooLong {
        /// `bucket` or `key`.
        kind: &'static str,
        /// The name's length in bytes.
        len: usize,
        max: usize,
    },
}

#[inline]
fn check_len(kind: &'static str, bytes: &[u8], max: usize) -> Result<(), NameError> {
    if bytes.is_empty() {
        return Err(NameError::Empty { kind });
    }
    if bytes.len() > max {
        return Err(NameError::TooLong { kind, len: bytes.len(), max });
    }
    Ok(())
}

/// Writes bytes as text, percent-encoding anything that is not printable ASCII.
fn write_escaped(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for &byte in bytes {
        match byte {
            b'%' => f.write_str("%25")?,
            0x20..=0x7e => write!(f, "{}", byte as char)?,
            _ => write!(f, "%{byte:02X}")?,
        }
    }
    Ok(())
}

/// Begins the name of each bucket of strong keys.
const STRONG_PREFIX: &str = "strong.";

/// The name of a bucket: 1 to 1024 bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BucketName(Bytes);

impl BucketName {
    /// The maximum length in bytes.
    pub const MAX_LEN: usize = 1024;

    #[inline]
    pub fn new(bytes: Bytes) -> Result<Self, NameError> {
        check_len("bucket", &bytes, Self::MAX_LEN)?;
        Ok(Self(bytes))
    }

    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Returns a copy for long-term storage. The original may keep a whole message or record in memory.
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Whether this bucket holds strong keys, whose writes require majority agreement ([`crate::strong`]).
    #[inline]
    pub fn is_strong(&self) -> bool {
        Self::is_strong_name(&self.0)
    }

    /// Like [`Self::is_strong`], for a name that may be invalid.
    #[inline]
    pub fn is_strong_name(name: &[u8]) -> bool {
        name.starts_with(STRONG_PREFIX.as_bytes())
    }

    /// The bucket of a strong Redis database.
    pub fn for_strong_redis_database(number: u8) -> Self {
        Self(format!("{STRONG_PREFIX}redis.{number}").into())
    }

    /// The bucket of a Redis database that is not strong.
    pub fn for_redis_database(number: u8) -> Self {
        Self(format!("redis.{number}").into())
    }

    /// Whether this bucket backs a Redis database (`redis.0` to `redis.15`). These buckets are always
    /// last-write-wins.
    pub fn is_redis_database(&self) -> bool {
        self.redis_database().is_some()
    }

    pub fn redis_database(&self) -> Option<u8> {
        match self.0.strip_prefix(b"redis.")? {
            [ones @ b'0'..=b'9'] => Some(ones - b'0'),
            [b'1', ones @ b'0'..=b'5'] => Some(10 + ones - b'0'),
            _ => None,
        }
    }
}

impl fmt::Display for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Escape slashes, so that they aren't mistaken for the separator between bucket and key.
        for (index, part) in self.0.split(|&byte| byte == b'/').enumerate() {
            f.write_str(if index == 0 { "" } else { "%2F" })?;
            write_escaped(part, f)?;
        }
        Ok(())
    }
}

impl fmt::Debug for BucketName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BucketName({self})")
    }
}

/// A key within a bucket: 1 byte to 64 KiB.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

impl Key {
    /// The maximum length in bytes. An API may be configured to accept less.
    pub const MAX_LEN: usize = 64 * 1024;

    #[inline]
    pub fn new(bytes: Bytes) -> Result<Self, NameError> {
        check_len("key", &bytes, Self::MAX_LEN)?;
        Ok(Self(bytes))
    }

    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_escaped(&self.0, f)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({self})")
    }
}

/// How many times a bucket has been dropped. It is part of each object's stored name, so the objects of a
/// dropped bucket are never mistaken for those of a new one (rule 27, dropped buckets).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

impl Generation {
    /// The generation of a bucket that was never dropped. Names also carry it until a shard resolves them.
    pub const FIRST: Self = Self(0);

    /// The length of the generation prefix in an [encoded name](ObjectKey::encoded_parts).
    const fn prefix_len(self) -> usize {
        if self.0 == 0 { 0 } else { 12 }
    }

    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// A typed object whose members have rows of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Container {
    Set,
    Map,
    Sorted,
}

impl Container {
    /// All variants, in discriminant order.
    pub const ALL: [Self; 3] = [Self::Set, Self::Map, Self::Sorted];
}

/// The full name of an object or of a member's row, with its precomputed token and store key. It is a single
/// pointer, because every request, message and observation holds a clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey(Arc<Name>);

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Name {
    token: Token,
    bucket: BucketName,
    key: Key,
    generation: Generation,
    /// The second part of the [encoded name](ObjectKey::encoded_parts), if the first is empty.
    encoded: Option<Bytes>,
    store_key: StoreKey,
}

impl ObjectKey {
    /// How many characters of the name appear in logs and traces.
    const MAX_LOGGED_CHARS: usize = 100;

    pub fn new(bucket: BucketName, key: Key) -> Self {
        let token = Token::for_key(bucket.as_bytes(), key.as_bytes());
        let store_key = StoreKey::new(token, bucket.as_bytes(), key.as_bytes());
        Self::plain(token, bucket, key, store_key)
    }

    /// Creates the name of a non-member row in the first generation.
    #[inline]
    fn plain(token: Token, bucket: BucketName, key: Key, store_key: StoreKey) -> Self {
        let generation = Generation::FIRST;
        Self(Arc::new(Name { token, bucket, key, generation, encoded: None, store_key }))
    }

    /// Decodes the name in a store key. The token is not verified, so the key must come from a peer or from
    /// this node.
    pub fn from_store_key(store_key: StoreKey) -> Option<Self> {
        let (token, (bucket, key)) = (store_key.token()?, store_key.encoded_parts().ok()??);
        if bucket.is_empty() || store_key.as_bytes().len() > StoreKey::MAX_LEN {
            return Self::from_encoded_parts(bucket, key).ok();
        }
        let (bucket, key) = (BucketName::new(bucket).ok()?, Key::new(key).ok()?);
        Some(Self::plain(token, bucket, key, store_key))
    }

    /// Returns a copy for long-term storage. The original may keep a whole message in memory.
    pub fn detached(&self) -> Self {
        Self::from_store_key(self.store_key().detached()).unwrap_or_else(|| self.clone())
    }

    pub fn store_key(&self) -> &StoreKey {
        &self.0.store_key
    }

    /// The key of the row for one of this object's members.
    pub fn member_key(&self, container: Container, name: &[u8]) -> Self {
        self.with_parts(self.0.generation, &[&[container as u8], name])
    }

    /// This key in another generation of its bucket. The token stays the same.
    #[must_use]
    pub fn in_generation(&self, generation: Generation) -> Self {
        match self.member_part() {
            _ if generation == self.0.generation => self.clone(),
            [] if generation == Generation::FIRST => {
                Self::new(self.0.bucket.clone(), self.0.key.clone())
            }
            member => self.with_parts(generation, &[member]),
        }
    }

    fn with_parts(&self, generation: Generation, member: &[&[u8]]) -> Self {
        let (bucket, key) = (&self.0.bucket.0, &self.0.key.0);
        let length = member.iter().map(|part| part.len()).sum::<usize>() + bucket.len() + key.len();
        let mut encoded = BytesMut::with_capacity(generation.prefix_len() + 8 + length);
        if generation != Generation::FIRST {
            encoded.put_u32(0);
            encoded.put_u64(generation.0);
        }
        for part in [bucket, key] {
            encoded.put_u32(part.len() as u32);
            encoded.put_slice(part);
        }
        for part in member {
            encoded.put_slice(part);
        }
        self.with_encoded(generation, encoded.freeze())
    }

    fn with_encoded(&self, generation: Generation, encoded: Bytes) -> Self {
        let (bucket, key) = (self.0.bucket.clone(), self.0.key.clone());
        let name = &encoded[generation.prefix_len()..];
        let is_member = name.len() > 8 + bucket.0.len() + key.0.len();
        let token = if is_member { self.0.token.for_member(name) } else { self.0.token };
        let store_key = StoreKey::new(token, &[], &encoded);
        Self(Arc::new(Name { token, bucket, key, generation, encoded: Some(encoded), store_key }))
    }

    /// The two parts used to store, hash and send the name: normally the bucket and the key. For a member or
    /// a later generation, the first part is empty (never a valid bucket name), and the second is:
    ///
    /// ```text
    /// (0: 4 bytes, generation: 8 bytes)? length: 4 bytes, bucket, length: 4 bytes, key, (type: 1 byte, member)?
    /// ```
    pub fn encoded_parts(&self) -> (&Bytes, &Bytes) {
        static EMPTY: Bytes = Bytes::new();
        self.0
            .encoded
            .as_ref()
            .map_or((&self.0.bucket.0, &self.0.key.0), |encoded| (&EMPTY, encoded))
    }

    /// The inverse of [`Self::encoded_parts`].
    pub fn from_encoded_parts(first: Bytes, second: Bytes) -> Result<Self, NameError> {
        if !first.is_empty() {
            return Self::from_names(first, second);
        }
        let number = second.strip_prefix(&[0; 4]).and_then(<[u8]>::first_chunk);
        let generation = Generation(number.map_or(0, |number| u64::from_be_bytes(*number)));
        let mut rest = second.slice(generation.prefix_len()..);
        let mut next_part = || {
            let length = rest.try_get_u32().ok()? as usize;
            (length <= rest.len()).then(|| rest.split_to(length))
        };
        match next_part().zip(next_part()) {
            Some((bucket, key))
                if rest.first().map_or(generation != Generation::FIRST, |kind| *kind <= 2) =>
            {
                Ok(Self::from_names(bucket, key)?.with_encoded(generation, second))
            }
            _ => Self::from_names(first, second),
        }
    }

    /// The encoded container type and member name. Empty for a head.
    #[inline]
    fn member_part(&self) -> &[u8] {
        let Name { bucket, key, generation, encoded, .. } = &*self.0;
        encoded.as_ref().map_or(&[], |encoded| {
            &encoded[generation.prefix_len() + 8 + bucket.0.len() + key.0.len()..]
        })
    }

    #[inline]
    pub fn is_member(&self) -> bool {
        !self.member_part().is_empty()
    }

    pub fn is_member_of(&self, head: &Self) -> bool {
        self.is_member()
            && (self.key(), self.bucket(), self.generation())
                == (head.key(), head.bucket(), head.generation())
    }

    /// For a member's row, the container type and the member's name.
    pub fn member(&self) -> Option<(Container, Bytes)> {
        let (&container, name) = self.member_part().split_first()?;
        Some((
            *Container::ALL.get(usize::from(container))?,
            self.0.encoded.as_ref()?.slice_ref(name),
        ))
    }

    /// The bytes that count towards the bucket's size: the key, plus the member's name for a member.
    pub fn counted_bytes(&self) -> u64 {
        (self.0.key.0.len() + self.member_part().len().saturating_sub(1)) as u64
    }

    /// The key of the object's head row.
    pub fn head(&self) -> Self {
        Self::new(self.0.bucket.clone(), self.0.key.clone()).in_generation(self.0.generation)
    }

    pub fn generation(&self) -> Generation {
        self.0.generation
    }

    pub fn from_names(bucket: impl Into<Bytes>, key: impl Into<Bytes>) -> Result<Self, NameError> {
        Ok(Self::new(BucketName::new(bucket.into())?, Key::new(key.into())?))
    }

    /// The bucket and the object's token, which `stator locate` shows too. A key may be a secret, such as a login's id.
    pub fn for_logs(&self) -> String {
        format!("{}/#{}", self.bucket(), self.head().token())
    }

    /// The name as text, truncated for the audit log.
    pub fn for_audit(&self) -> String {
        let name = self.to_string();
        match name.char_indices().nth(Self::MAX_LOGGED_CHARS) {
            Some((end, _)) => format!("{}…", &name[..end]),
            None => name,
        }
    }

    pub fn bucket(&self) -> &BucketName {
        &self.0.bucket
    }

    pub fn key(&self) -> &Key {
        &self.0.key
    }

    pub fn token(&self) -> Token {
        self.0.token
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.0.bucket, self.0.key)?;
        let Some((_, name)) = self.member() else { return Ok(()) };
        f.write_str(", member ")?;
        write_escaped(&name, f)
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectKey({self})")
    }
}
