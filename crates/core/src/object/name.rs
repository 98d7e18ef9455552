//! The names of buckets, keys and objects: arbitrary bytes of limited length.

use std::fmt;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::StoreKey;
use crate::token::Token;

/// Why a name of a bucket or a key is not allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("the {what} is empty: it takes at least one byte")]
    Empty {
        /// `bucket` or `key`.
        what: &'static str,
    },
    /// Longer than `max`.
    #[error("the {what} has {len} bytes: at most {max} are allowed")]
    TooLong {
        /// `bucket` or `key`.
        what: &'static str,
        /// Its length in bytes.
        len: usize,
        max: usize,
    },
}

#[inline]
fn check(what: &'static str, bytes: &[u8], max: usize) -> Result<(), NameError> {
    if bytes.is_empty() {
        return Err(NameError::Empty { what });
    }
    if bytes.len() > max {
        return Err(NameError::TooLong { what, len: bytes.len(), max });
    }
    Ok(())
}

/// Writes bytes as text and percent-encodes what is not printable ASCII.
fn show(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    for &byte in bytes {
        match byte {
            b'%' => f.write_str("%25")?,
            0x20..=0x7e => write!(f, "{}", byte as char)?,
            _ => write!(f, "%{byte:02X}")?,
        }
    }
    Ok(())
}

/// The name of a bucket: 1 to 1024 bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BucketName(Bytes);

impl BucketName {
    /// The longest name, in bytes.
    pub const MAX_LEN: usize = 1024;

    #[inline]
    pub fn new(bytes: Bytes) -> Result<Self, NameError> {
        check("bucket", &bytes, Self::MAX_LEN)?;
        Ok(Self(bytes))
    }

    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// A copy to keep. The name itself may share the memory of a whole message or record.
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// Whether a majority agrees on each change of this bucket's keys ([`crate::strong`]).
    #[inline]
    pub fn is_strong(&self) -> bool {
        self.0.starts_with(b"strong.")
    }

    /// The bucket of a Redis database that is not strong.
    pub fn of_redis_database(number: u8) -> Self {
        Self(format!("redis.{number}").into())
    }

    /// Whether the Redis protocol uses this bucket (`redis.0` to `redis.15`). Such buckets are
    /// last-write-wins from the start.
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
        // A slash in the name must not look like the one between bucket and key.
        for (place, part) in self.0.split(|&byte| byte == b'/').enumerate() {
            f.write_str(if place == 0 { "" } else { "%2F" })?;
            show(part, f)?;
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
    /// The longest key, in bytes. An API may be configured to accept less.
    pub const MAX_LEN: usize = 64 * 1024;

    #[inline]
    pub fn new(bytes: Bytes) -> Result<Self, NameError> {
        check("key", &bytes, Self::MAX_LEN)?;
        Ok(Self(bytes))
    }

    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        show(&self.0, f)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({self})")
    }
}

/// How often a bucket has been dropped. It is part of the stored name of each object, so the objects of a dropped bucket
/// are never taken for those of a new one (rule 27, dropped buckets).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

impl Generation {
    /// That of a bucket that was never dropped, and of all names outside a shard.
    pub const FIRST: Self = Self(0);

    /// The length of its prefix in a [spelling](ObjectKey::spelling).
    const fn spelled_bytes(self) -> usize {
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
    /// In the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Set, Self::Map, Self::Sorted];
}

/// The full name of an object, or of the row of one of its members, with its token and its store key, which are computed only once.
/// It is one pointer, since every request, message and observation has a clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey(Arc<Name>);

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Name {
    token: Token,
    bucket: BucketName,
    key: Key,
    generation: Generation,
    /// The second part of the [spelling](ObjectKey::spelling), if the first is empty.
    spelled: Option<Bytes>,
    store_key: StoreKey,
}

impl ObjectKey {
    /// How many characters of the name appear in logs and traces.
    const LOGGED: usize = 100;

    pub fn new(bucket: BucketName, key: Key) -> Self {
        let token = Token::of(bucket.as_bytes(), key.as_bytes());
        let store_key = StoreKey::new(token, bucket.as_bytes(), key.as_bytes());
        Self::plain(token, bucket, key, store_key)
    }

    /// The name of a head in the first generation.
    #[inline]
    fn plain(token: Token, bucket: BucketName, key: Key, store_key: StoreKey) -> Self {
        let generation = Generation::FIRST;
        Self(Arc::new(Name { token, bucket, key, generation, spelled: None, store_key }))
    }

    /// The name that a store key spells. Its token is trusted, so the key must come from a peer or from this node.
    pub fn from_store_key(store_key: StoreKey) -> Option<Self> {
        let (token, (bucket, key)) = (store_key.token()?, store_key.spelling().ok()??);
        if bucket.is_empty() || store_key.as_bytes().len() > StoreKey::MAX_LEN {
            return Self::spelled(bucket, key).ok();
        }
        let (bucket, key) = (BucketName::new(bucket).ok()?, Key::new(key).ok()?);
        Some(Self::plain(token, bucket, key, store_key))
    }

    /// A copy to keep. The name itself may share the memory of a whole message.
    pub fn detached(&self) -> Self {
        Self::from_store_key(self.store_key().detached()).unwrap_or_else(|| self.clone())
    }

    pub fn store_key(&self) -> &StoreKey {
        &self.0.store_key
    }

    /// The name of the row of a member of this object.
    pub fn of_member(&self, container: Container, name: &[u8]) -> Self {
        self.with(self.0.generation, &[&[container as u8], name])
    }

    /// The same row in another generation of its bucket. It has the same token.
    #[must_use]
    pub fn in_generation(&self, generation: Generation) -> Self {
        match self.member_part() {
            _ if generation == self.0.generation => self.clone(),
            [] if generation == Generation::FIRST => {
                Self::new(self.0.bucket.clone(), self.0.key.clone())
            }
            member => self.with(generation, &[member]),
        }
    }

    fn with(&self, generation: Generation, member: &[&[u8]]) -> Self {
        let (bucket, key) = (&self.0.bucket.0, &self.0.key.0);
        let length = member.iter().map(|part| part.len()).sum::<usize>() + bucket.len() + key.len();
        let mut spelled = BytesMut::with_capacity(generation.spelled_bytes() + 8 + length);
        if generation != Generation::FIRST {
            spelled.put_u32(0);
            spelled.put_u64(generation.0);
        }
        for part in [bucket, key] {
            spelled.put_u32(part.len() as u32);
            spelled.put_slice(part);
        }
        for part in member {
            spelled.put_slice(part);
        }
        self.spelled_as(generation, spelled.freeze())
    }

    fn spelled_as(&self, generation: Generation, spelled: Bytes) -> Self {
        let (bucket, key) = (self.0.bucket.clone(), self.0.key.clone());
        let name = &spelled[generation.spelled_bytes()..];
        let is_member = name.len() > 8 + bucket.0.len() + key.0.len();
        let token = if is_member { self.0.token.beside(name) } else { self.0.token };
        let store_key = StoreKey::new(token, &[], &spelled);
        Self(Arc::new(Name { token, bucket, key, generation, spelled: Some(spelled), store_key }))
    }

    /// The two parts by which the name is stored, hashed and sent: bucket and key. For a member, and in a later generation,
    /// the first is empty, as no bucket is. The second then is:
    ///
    /// ```text
    /// (0: 4 bytes, generation: 8 bytes)? length: 4 bytes, bucket, length: 4 bytes, key, (type: 1 byte, member)?
    /// ```
    pub fn spelling(&self) -> (&Bytes, &Bytes) {
        static EMPTY: Bytes = Bytes::new();
        self.0
            .spelled
            .as_ref()
            .map_or((&self.0.bucket.0, &self.0.key.0), |spelled| (&EMPTY, spelled))
    }

    /// The name with this [spelling](Self::spelling).
    pub fn spelled(first: Bytes, second: Bytes) -> Result<Self, NameError> {
        if !first.is_empty() {
            return Self::named(first, second);
        }
        let number = second.strip_prefix(&[0; 4]).and_then(<[u8]>::first_chunk);
        let generation = Generation(number.map_or(0, |number| u64::from_be_bytes(*number)));
        let mut rest = second.slice(generation.spelled_bytes()..);
        let mut part = || {
            let length = rest.try_get_u32().ok()? as usize;
            (length <= rest.len()).then(|| rest.split_to(length))
        };
        match part().zip(part()) {
            Some((bucket, key))
                if rest.first().map_or(generation != Generation::FIRST, |kind| *kind <= 2) =>
            {
                Ok(Self::named(bucket, key)?.spelled_as(generation, second))
            }
            _ => Self::named(first, second),
        }
    }

    /// The type and the name of a member; empty for a head.
    #[inline]
    fn member_part(&self) -> &[u8] {
        let Name { bucket, key, generation, spelled, .. } = &*self.0;
        spelled.as_ref().map_or(&[], |spelled| {
            &spelled[generation.spelled_bytes() + 8 + bucket.0.len() + key.0.len()..]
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

    /// For a member, what it is a member of, and its name.
    pub fn member(&self) -> Option<(Container, Bytes)> {
        let (&container, name) = self.member_part().split_first()?;
        Some((
            *Container::ALL.get(usize::from(container))?,
            self.0.spelled.as_ref()?.slice_ref(name),
        ))
    }

    /// What the name adds to the size of its bucket: the key, and for a member also the member's name.
    pub fn counted_bytes(&self) -> u64 {
        (self.0.key.0.len() + self.member_part().len().saturating_sub(1)) as u64
    }

    /// For a member, the name of its object.
    pub fn head(&self) -> Self {
        Self::new(self.0.bucket.clone(), self.0.key.clone()).in_generation(self.0.generation)
    }

    pub fn generation(&self) -> Generation {
        self.0.generation
    }

    pub fn named(bucket: impl Into<Bytes>, key: impl Into<Bytes>) -> Result<Self, NameError> {
        Ok(Self::new(BucketName::new(bucket.into())?, Key::new(key.into())?))
    }

    /// The name as text, cut for logs, since keys may be long.
    pub fn for_logs(&self) -> String {
        let name = self.to_string();
        match name.char_indices().nth(Self::LOGGED) {
            Some((cut, _)) => format!("{}…", &name[..cut]),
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
        show(&name, f)
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ObjectKey({self})")
    }
}
