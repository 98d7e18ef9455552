//! Seals contexts with a MAC, and verifies them.
//!
//! ```text
//! sealed  = format (1 byte, 1 or 2) key id (1 byte) payload mac (16 bytes)
//! payload = stamp: 8 bytes, version vector (as in an object's encoding),
//!           count, count × (actor: 8 bytes, counter), and a byte 1 for a typed object;
//!           in format 2 also region, stamp: 8 bytes, a byte 1 or 0 for whether the sources agreed,
//!           count, count × (source: 8 bytes), count, count × (fingerprint: 8 bytes)
//! mac     = BLAKE3 keyed, cut to 16 bytes, over bucket length, bucket, key length, key,
//!           format, key id and payload
//! ```

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::{Context, ContextError, MemberFingerprint, MemberList, MemberSources};
use crate::identity::{ActorId, ClusterId, NodeId, RegionId};
use crate::object::fields::{Reader, put_number, put_vector};
use crate::object::{ObjectKey, hash_with_name};
use crate::time::Stamp;
use crate::version::Dot;

const FORMAT: u8 = 1;
const FORMAT_WITH_MEMBERS: u8 = 2;
const HEADER_LEN: usize = 2;
const MAC_LEN: usize = 16;

/// A key that seals contexts, derived from the cluster's secret and the cluster's id.
#[derive(Clone)]
pub struct ContextKey {
    id: u8,
    key: [u8; 32],
}

impl std::fmt::Debug for ContextKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ContextKey({:02x})", self.id)
    }
}

impl ContextKey {
    /// Derives the key from a cluster's id and one of its secrets. All nodes of a cluster derive the same
    /// key. Two clusters never do, even if neither has a secret.
    pub fn derive(secret: &[u8], cluster: ClusterId) -> Self {
        let mut material = Vec::with_capacity(secret.len() + 16);
        material.extend_from_slice(&cluster.get().to_be_bytes());
        material.extend_from_slice(secret);
        let key = blake3::derive_key("stator 2026-11-24 sealed context", &material);
        let id = blake3::derive_key("stator 2026-11-24 sealed context key id", &key)[0];
        Self { id, key }
    }
}

/// A context as clients see it: opaque bytes.
#[derive(Clone, Debug)]
pub struct SealedContext(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Bytes(Bytes),
    /// Sealed lazily, when the context leaves the node. Most never do, since Redis clients don't receive
    /// contexts.
    Deferred(Arc<Unsealed>),
}

#[derive(Debug)]
struct Unsealed {
    context_key: ContextKey,
    key: ObjectKey,
    context: Context,
}

impl SealedContext {
    /// Wraps bytes from a client or a peer. They are not verified until opened.
    pub const fn new(bytes: Bytes) -> Self {
        Self(Repr::Bytes(bytes))
    }

    pub fn to_bytes(&self) -> Bytes {
        match &self.0 {
            Repr::Bytes(bytes) => bytes.clone(),
            Repr::Deferred(unsealed) => unsealed.seal(),
        }
    }

    /// Parses the context without verifying it. The result may justify a refusal, but never a write.
    pub fn parse_unverified(&self) -> Option<Context> {
        let bytes = self.to_bytes();
        let has_payload = bytes.len() >= HEADER_LEN + MAC_LEN;
        has_payload.then(|| parse(bytes[0], bytes.slice(HEADER_LEN..bytes.len() - MAC_LEN)))?
    }

    /// Whether the context has [`Context::members`], if it is valid.
    pub fn lists_members(&self) -> bool {
        match &self.0 {
            Repr::Bytes(bytes) => bytes.first() == Some(&FORMAT_WITH_MEMBERS),
            Repr::Deferred(unsealed) => unsealed.context.members.is_some(),
        }
    }
}

impl PartialEq for SealedContext {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Eq for SealedContext {}

impl Hash for SealedContext {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.to_bytes().hash(state);
    }
}

impl Unsealed {
    fn seal(&self) -> Bytes {
        let Self { context_key, key, context } = self;
        let mut out = Vec::with_capacity(HEADER_LEN + 16 + context.vector.len() * 12 + MAC_LEN);
        out.put_u8(if context.members.is_some() { FORMAT_WITH_MEMBERS } else { FORMAT });
        out.put_u8(context_key.id);
        out.put_u64(context.stamp.to_bits());
        put_vector(&mut out, &context.vector);
        put_number(&mut out, context.dots.len() as u64);
        for dot in &context.dots {
            out.put_u64(dot.actor.get());
            put_number(&mut out, dot.counter);
        }
        if context.is_typed {
            out.put_u8(1);
        }
        if let Some(MemberList { region, newest, sources, members }) = &context.members {
            assert!(context.is_typed, "only a collection has members");
            put_number(&mut out, region.0.into());
            out.put_u64(newest.to_bits());
            out.put_u8(sources.is_unanimous.into());
            put_number(&mut out, sources.nodes.len() as u64);
            for source in &sources.nodes {
                out.put_u64(source.get());
            }
            put_number(&mut out, members.len() as u64);
            for member in members.iter() {
                out.put_slice(&member.name_hash);
                out.put_slice(&member.row_hash);
            }
        }
        let mac = mac(context_key, key, &out);
        out.put_slice(mac.as_bytes().split_at(MAC_LEN).0);
        out.into()
    }
}

/// Seals contexts with the current key, and opens them with any known key. To rotate a secret, put the new
/// one first, and drop the old one once clients no longer hold contexts sealed with it.
#[derive(Clone, Debug)]
pub struct Sealer {
    current: ContextKey,
    older: Vec<ContextKey>,
}

impl Sealer {
    pub fn new(current: ContextKey, older: Vec<ContextKey>) -> Self {
        Self { current, older }
    }

    pub fn seal(&self, key: &ObjectKey, context: Context) -> SealedContext {
        let unsealed = Unsealed { context_key: self.current.clone(), key: key.clone(), context };
        SealedContext(Repr::Deferred(Arc::new(unsealed)))
    }

    /// Opens a context that was sealed for this object.
    pub fn open(&self, key: &ObjectKey, sealed: &SealedContext) -> Result<Context, ContextError> {
        if let Repr::Deferred(unsealed) = &sealed.0
            && unsealed.key == *key
            && unsealed.context_key.key == self.current.key
        {
            return Ok(unsealed.context.clone());
        }
        let bytes = sealed.to_bytes();
        if bytes.len() < HEADER_LEN + MAC_LEN {
            return Err(ContextError::Malformed);
        }
        if !matches!(bytes[0], FORMAT | FORMAT_WITH_MEMBERS) {
            return Err(ContextError::UnknownFormat);
        }
        let (signed, received_mac) = bytes.split_at(bytes.len() - MAC_LEN);
        let mut candidates = std::iter::once(&self.current)
            .chain(&self.older)
            .filter(|candidate| candidate.id == bytes[1])
            .peekable();
        if candidates.peek().is_none() {
            return Err(ContextError::UnknownKey);
        }
        if !candidates.any(|candidate| {
            constant_time_eq(received_mac, &mac(candidate, key, signed).as_bytes()[..MAC_LEN])
        }) {
            return Err(ContextError::Forged);
        }
        sealed.parse_unverified().ok_or(ContextError::Malformed)
    }
}

fn parse(format: u8, payload: Bytes) -> Option<Context> {
    let mut reader = Reader::new(payload);
    let stamp = Stamp::from_bits(reader.fixed_u64().ok()?);
    let vector = reader.vector().ok()?;
    let count = reader.number().ok()?;
    let mut dots = Vec::new();
    for _ in 0..count.min(Context::MAX_DOTS as u64 + 1) {
        let actor = ActorId::new(reader.fixed_u64().ok()?);
        dots.push(Dot { actor, counter: reader.number().ok()? });
    }
    let is_typed = reader.flag().unwrap_or_default();
    let members = match format {
        FORMAT => reader.end().ok().map(|()| None)?,
        FORMAT_WITH_MEMBERS if is_typed => Some(parse_members(reader)?),
        _ => return None,
    };
    Some(Context { vector, dots, stamp, is_typed, members })
}

fn parse_members(mut reader: Reader) -> Option<MemberList> {
    let region = RegionId(reader.number().ok()?.try_into().ok()?);
    let newest = Stamp::from_bits(reader.fixed_u64().ok()?);
    let is_unanimous = reader.flag().ok()?;
    let count = reader.count(size_of::<NodeId>()).ok()?;
    let nodes = (0..count).map(|_| reader.fixed_u64().ok().map(NodeId::new));
    let sources = MemberSources { nodes: nodes.collect::<Option<_>>()?, is_unanimous };
    let count = reader.count(MemberFingerprint::LEN).ok()?;
    let bytes = reader.rest();
    let (members, rest) = bytes.as_chunks();
    if members.len() != count || !rest.is_empty() {
        return None;
    }
    let members = members.iter().copied().map(parse_fingerprint).collect();
    Some(MemberList { region, newest, sources, members })
}

const fn parse_fingerprint(bytes: [u8; MemberFingerprint::LEN]) -> MemberFingerprint {
    let [name_hash @ .., _, _, _, _, _] = bytes;
    let [_, _, _, row_hash @ ..] = bytes;
    MemberFingerprint { name_hash, row_hash }
}

fn mac(context_key: &ContextKey, key: &ObjectKey, signed: &[u8]) -> blake3::Hash {
    hash_with_name(Some(&context_key.key), key, signed)
}

/// Compares in constant time, so that timing does not reveal where two MACs differ.
fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |diff, (x, y)| diff | (x ^ y)) == 0
}
