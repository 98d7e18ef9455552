//! Every public item of the release c45f1c99, used as a program may use it: struct literals, exhaustive matches, calls
//! with the released signatures, and the traits of each type. If this stops compiling, change the client, not this file.

#![allow(dead_code, unused_imports, clippy::all, clippy::pedantic, reason = "it is only compiled")]

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::iter::Sum;
use std::ops::{Add, Neg, Sub};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::Stream;
use http::HeaderValue;
use http::uri::Authority;
use rustls::ClientConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map as JsonMap, Value};
use stator_core::object::Container;
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::quorum::QuorumOptions;
use stator_core::time::WallTime;
use stator_wire::secret::Secret;

use stator_client::types::{
    Amount, Counter, CounterWriter, Document, Kind, Map, Set, Sketch, Tally, TypeError,
    TypedObject, Update,
};
use stator_client::{
    BackupSettings, Bucket, BucketDocument, BucketList, BucketPartDocument, BucketSettings,
    Change, ChangeEvent, ChangeStream, ChangesQuery, Client, ClientError, ClientKey,
    ClusterDocument, Committed, Conditions, Context, Coordinators, Credentials, Decided, Detail,
    Endpoint, EnduresDocument, EntryDocument, EnvironmentError, EstimateDocument, Expiry,
    Fetched, Found, Head, Health, HealthState, HintDocument, HintsDocument, HistoryDocument,
    InvalidClientKey, InvalidEndpoint, InvalidPem, KeyEntry, KeyStream, KeysQuery, Lease,
    LocateDocument, LocatedNode, Lock, LossesDocument, MemberDocument, Merge, NewObject,
    NodeDocument, Object, ObjectName, Outcome, PartitionDocument, PlanChange, PlanDocument,
    PlanMember, PlanMove, Problem, ReplicaCounts, ReplicaDelaysDocument, ReplicaDocument,
    RequestOptions, RingClient, RingOptions, SecretDocument, Session, Sibling, Siblings, Since,
    SinceStartDocument, SpreadDocument, StageRequest, StaleDocument, StalenessDocument,
    StalenessQuery, StateDocument, StepDocument, StoredBucketDocument, StoredBucketsDocument,
    StoredDocument, StoredLevelDocument, StoredObject, StoredPartDocument, StoredPrefixDocument,
    StoredValue, StrongBucket, Tls, TransitionDocument, TypedError, UnderReplicatedDocument,
    UserChanges, UserDocument, UsersDocument, VersionDocument, Versioned, Versions, Written,
};

/// Compiles only if the value has this type.
fn is<T>(_value: T) {}

mod aliases {
    use super::*;
    fn bucket(document: BucketDocument) -> BucketSettings { is::<JsonMap<String, Value>>(document); JsonMap::new() }
    fn lock(lock: Lock) -> Lease { lock }
}

mod amount {
    use super::*;
    fn traits(this: Amount) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord + Hash + From<i64> + Add + Sub + Neg + Sum + Display + Send + Sync { this }
    fn parse(text: &[u8]) -> Option<Amount> { Amount::parse(text) }
    fn whole(this: Amount) -> Option<i64> { Amount::whole(this) }
    const fn is_whole(this: Amount) -> bool { Amount::is_whole(this) }
    fn is_in_range(this: Amount) -> bool { Amount::is_in_range(this) }
}

mod backup_settings {
    use super::*;
    fn traits(this: BackupSettings) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(users: Option<String>, versions_above: Option<u64>) -> BackupSettings { BackupSettings { users, versions_above } }
}

mod bucket {
    use super::*;
    fn traits(this: Bucket<u8>) -> impl Clone + Debug + Send + Sync { this }
    fn with_options<T>(this: Bucket<T>, options: RequestOptions) -> Bucket<T> { Bucket::with_options(this, options) }
    const fn client<T>(this: &Bucket<T>) -> &RingClient { Bucket::client(this) }
    async fn get<T: Serialize + DeserializeOwned>(this: &Bucket<T>, key: impl AsRef<[u8]>) -> Result<Found<T>, TypedError> where T: Merge { Bucket::get(this, key).await }
    async fn siblings<T: Serialize + DeserializeOwned>(this: &Bucket<T>, key: impl AsRef<[u8]>) -> Result<(Vec<T>, Option<Context>), TypedError> { Bucket::siblings(this, key).await }
    async fn put<T: Serialize + DeserializeOwned>(this: &Bucket<T>, key: impl AsRef<[u8]>, value: &T, context: Option<&Context>) -> Result<Written, TypedError> { Bucket::put(this, key, value, context).await }
    async fn delete<T: Serialize + DeserializeOwned>(this: &Bucket<T>, key: impl AsRef<[u8]>, context: Option<&Context>) -> Result<Written, TypedError> { Bucket::delete(this, key, context).await }
    async fn update<T: Serialize + DeserializeOwned>(this: &Bucket<T>, key: impl AsRef<[u8]>, change: impl FnMut(&mut T)) -> Result<(T, Written), TypedError> where T: Merge + Default { Bucket::update(this, key, change).await }
}

mod bucket_list {
    use super::*;
    fn traits(this: BucketList) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(buckets: Vec<BucketDocument>, complete: bool, not_asked: Vec<String>) -> BucketList { BucketList { buckets, complete, not_asked } }
}

mod bucket_part_document {
    use super::*;
    fn traits(this: BucketPartDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(bucket: String, stored: StoredDocument, partitions: u64) -> BucketPartDocument { BucketPartDocument { bucket, stored, partitions } }
}

mod change {
    use super::*;
    fn traits(this: Change) -> impl Clone + Debug + Send + Sync { this }
    fn variants(this: Change) {
        match this {
            Change::Put(a) => { is::<NewObject>(a); }
            Change::Delete => {}
        }
    }
}

mod change_event {
    use super::*;
    fn traits(this: ChangeEvent) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn variants(this: ChangeEvent) {
        match this {
            ChangeEvent::Put { key, object } => { is::<Bytes>(key); is::<StoredObject>(object); }
            ChangeEvent::Delete { key } => { is::<Bytes>(key); }
            ChangeEvent::Position { position, caught_up, unreachable } => { is::<String>(position); is::<bool>(caught_up); is::<Vec<String>>(unreachable); }
        }
    }
}

mod change_stream {
    use super::*;
    fn traits(this: ChangeStream) -> impl Debug + Send { this }
    fn next(this: &mut ChangeStream) -> impl Future<Output = Result<Option<ChangeEvent>, ClientError>> + Send { ChangeStream::next(this) }
    fn into_stream(this: ChangeStream) -> impl Stream<Item = Result<ChangeEvent, ClientError>> { ChangeStream::into_stream(this) }
}

mod changes_query {
    use super::*;
    fn traits(this: ChangesQuery) -> impl Clone + Debug + Default + Send + Sync { this }
    fn literal(prefix: Bytes, since: Since, once: bool) -> ChangesQuery { ChangesQuery { prefix, since, once } }
}

mod client {
    use super::*;
    fn traits(this: Client) -> impl Clone + Debug + Send + Sync { this }
    fn backup_settings(this: &Client) -> impl Future<Output = Result<BackupSettings, ClientError>> + Send { Client::backup_settings(this) }
    fn set_backup_settings(this: &Client, settings: &BackupSettings) -> impl Future<Output = Result<(), ClientError>> + Send { Client::set_backup_settings(this, settings) }
    fn copy(this: &Client, asked: &CopyRequest) -> impl Future<Output = Result<Copied, ClientError>> + Send { Client::copy(this, asked) }
    fn buckets(this: &Client) -> impl Future<Output = Result<BucketList, ClientError>> + Send { Client::buckets(this) }
    fn bucket(this: &Client, bucket: &[u8]) -> impl Future<Output = Result<BucketDocument, ClientError>> + Send { Client::bucket(this, bucket) }
    fn set_bucket(this: &Client, bucket: &[u8], settings: &BucketSettings) -> impl Future<Output = Result<Option<BucketDocument>, ClientError>> + Send { Client::set_bucket(this, bucket, settings) }
    fn changes(this: &Client, bucket: &[u8], query: ChangesQuery) -> ChangeStream { Client::changes(this, bucket, query) }
    fn cluster(this: &Client) -> impl Future<Output = Result<ClusterDocument, ClientError>> + Send { Client::cluster(this) }
    fn members(this: &Client) -> impl Future<Output = Result<Vec<MemberDocument>, ClientError>> + Send { Client::members(this) }
    fn stage(this: &Client, change: &StageRequest) -> impl Future<Output = Result<(), ClientError>> + Send { Client::stage(this, change) }
    fn plan(this: &Client) -> impl Future<Output = Result<PlanDocument, ClientError>> + Send { Client::plan(this) }
    fn commit(this: &Client, version: u64) -> impl Future<Output = Result<Committed, ClientError>> + Send { Client::commit(this, version) }
    fn commit_giving_up(this: &Client, version: u64, nodes: &[String]) -> impl Future<Output = Result<Committed, ClientError>> + Send { Client::commit_giving_up(this, version, nodes) }
    fn commit_reviewed(this: &Client, version: u64, digest: &str, give_up: &[String]) -> impl Future<Output = Result<Committed, ClientError>> + Send { Client::commit_reviewed(this, version, digest, give_up) }
    fn give_up(this: &Client, node: &str) -> impl Future<Output = Result<(), ClientError>> + Send { Client::give_up(this, node) }
    fn recover(this: &Client) -> impl Future<Output = Result<Committed, ClientError>> + Send { Client::recover(this) }
    fn discard(this: &Client) -> impl Future<Output = Result<(), ClientError>> + Send { Client::discard(this) }
    fn history(this: &Client) -> impl Future<Output = Result<HistoryDocument, ClientError>> + Send { Client::history(this) }
    fn keys(this: &Client, bucket: &[u8], query: KeysQuery) -> KeyStream { Client::keys(this, bucket, query) }
    fn locate(this: &Client, name: ObjectName<'_>) -> impl Future<Output = Result<LocateDocument, ClientError>> + Send { Client::locate(this, name) }
    fn node(this: &Client, detail: Detail) -> impl Future<Output = Result<NodeDocument, ClientError>> + Send { Client::node(this, detail) }
    fn get(this: &Client, name: ObjectName<'_>, options: &RequestOptions) -> impl Future<Output = Result<Fetched, ClientError>> + Send { Client::get(this, name, options) }
    fn head(this: &Client, name: ObjectName<'_>, options: &RequestOptions) -> impl Future<Output = Result<Fetched, ClientError>> + Send { Client::head(this, name, options) }
    fn put(this: &Client, name: ObjectName<'_>, object: NewObject, context: Option<&Context>, options: &RequestOptions) -> impl Future<Output = Result<Written, ClientError>> + Send { Client::put(this, name, object, context, options) }
    fn delete(this: &Client, name: ObjectName<'_>, context: Option<&Context>, options: &RequestOptions) -> impl Future<Output = Result<Written, ClientError>> + Send { Client::delete(this, name, context, options) }
    fn write(this: &Client, name: ObjectName<'_>, change: Change, context: Option<&Context>, options: &RequestOptions) -> impl Future<Output = Result<(Written, Option<Versions>), ClientError>> + Send { Client::write(this, name, change, context, options) }
    fn replica(this: &Client, name: ObjectName<'_>) -> impl Future<Output = Result<ReplicaDocument, ClientError>> + Send { Client::replica(this, name) }
    fn staleness(this: &Client, query: &StalenessQuery) -> impl Future<Output = Result<StalenessDocument, ClientError>> + Send { Client::staleness(this, query) }
    fn stored(this: &Client) -> impl Future<Output = Result<StoredBucketsDocument, ClientError>> + Send { Client::stored(this) }
    fn stored_below(this: &Client, bucket: &[u8], prefix: &[u8], delimiter: Option<&str>, timeout: Option<Duration>) -> impl Future<Output = Result<StoredLevelDocument, ClientError>> + Send { Client::stored_below(this, bucket, prefix, delimiter, timeout) }
    fn stored_part(this: &Client, without: &[String]) -> impl Future<Output = Result<StoredPartDocument, ClientError>> + Send { Client::stored_part(this, without) }
    fn new(endpoint: Endpoint) -> Client { Client::new(endpoint) }
    fn with_admin_token(this: Client, token: String) -> Client { Client::with_admin_token(this, token) }
    fn or_token(this: Client, token: String) -> Client { Client::or_token(this, token) }
    fn endpoint(this: &Client) -> &Endpoint { Client::endpoint(this) }
    fn ready(this: &Client) -> impl Future<Output = Result<(), ClientError>> + Send { Client::ready(this) }
    fn users(this: &Client) -> impl Future<Output = Result<UsersDocument, ClientError>> + Send { Client::users(this) }
    fn add_user(this: &Client, name: &str, changes: &UserChanges) -> impl Future<Output = Result<UserDocument, ClientError>> + Send { Client::add_user(this, name, changes) }
    fn set_user(this: &Client, name: &str, changes: &UserChanges) -> impl Future<Output = Result<UserDocument, ClientError>> + Send { Client::set_user(this, name, changes) }
    fn remove_user(this: &Client, name: &str) -> impl Future<Output = Result<(), ClientError>> + Send { Client::remove_user(this, name) }
    fn remove_all_users(this: &Client) -> impl Future<Output = Result<(), ClientError>> + Send { Client::remove_all_users(this) }
    fn get_stored(this: &Client, name: ObjectName<'_>) -> impl Future<Output = Result<StoredObject, ClientError>> + Send { Client::get_stored(this, name) }
    fn store(this: &Client, name: ObjectName<'_>, value: StoredValue, context: Option<&Context>) -> impl Future<Output = Result<Written, ClientError>> + Send { Client::store(this, name, value, context) }
}

mod client_error {
    use super::*;
    fn traits(this: ClientError) -> impl Clone + Debug + Error + Send + Sync { this }
    fn variants(this: ClientError) {
        match this {
            ClientError::Unreachable { endpoint, cause } => { is::<String>(endpoint); is::<String>(cause); }
            ClientError::Tls { endpoint, cause, advice } => { is::<String>(endpoint); is::<String>(cause); is::<&'static str>(advice); }
            ClientError::KeyRefused { endpoint, cause } => { is::<String>(endpoint); is::<String>(cause); }
            ClientError::Broken { endpoint, cause, outcome } => { is::<String>(endpoint); is::<String>(cause); is::<Outcome>(outcome); }
            ClientError::TimedOut { endpoint, waited, outcome } => { is::<String>(endpoint); is::<Duration>(waited); is::<Outcome>(outcome); }
            ClientError::Problem(a) => { is::<Box<Problem>>(a); }
            ClientError::Protocol { endpoint, detail, outcome } => { is::<String>(endpoint); is::<String>(detail); is::<Outcome>(outcome); }
            ClientError::NotANode { endpoint, outcome } => { is::<String>(endpoint); is::<Outcome>(outcome); }
            ClientError::Invalid(a) => { is::<String>(a); }
            _ => {}
        }
    }
    fn outcome(this: &ClientError) -> Outcome { ClientError::outcome(this) }
    fn is_retryable(this: &ClientError) -> bool { ClientError::is_retryable(this) }
    fn advice(this: &ClientError) -> Option<String> { ClientError::advice(this) }
}

mod client_key {
    use super::*;
    fn traits(this: ClientKey) -> impl Clone + PartialEq + Eq + FromStr + Debug + Send + Sync { this }
    fn derive(secret: &Secret) -> ClientKey { ClientKey::derive(secret) }
    fn expose(this: &ClientKey) -> String { ClientKey::expose(this) }
    fn token(this: &ClientKey) -> String { ClientKey::token(this) }
}

mod cluster_document {
    use super::*;
    fn traits(this: ClusterDocument) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(ring_version: u64, members: Vec<MemberDocument>, forced_versions: Vec<u64>, transition: Option<TransitionDocument>, endures: Option<EnduresDocument>) -> ClusterDocument { ClusterDocument { ring_version, members, forced_versions, transition, endures } }
}

mod committed {
    use super::*;
    fn traits(this: Committed) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(document: serde_json::Map<String, Value>) -> Committed { Committed { document } }
}

mod conditions {
    use super::*;
    fn traits(this: Conditions) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Send + Sync { this }
    fn literal(version: Option<u64>, fence: Option<u64>) -> Conditions { Conditions { version, fence } }
    fn version(version: u64) -> Conditions { Conditions::version(version) }
}

mod context {
    use super::*;
    fn traits(this: Context) -> impl Clone + Debug + PartialEq + Eq + Hash + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(inner: String) -> Context { Context(inner) }
}

mod coordinators {
    use super::*;
    fn traits(this: Coordinators) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Coordinators) {
        match this {
            Coordinators::Replicas => {}
            Coordinators::Anyone => {}
        }
    }
}

mod counter {
    use super::*;
    fn traits(this: Counter) -> impl Clone + Debug + Send + Sync { this }
    fn literal(inner: TypedObject) -> Counter { Counter(inner) }
    fn get(this: &Counter) -> impl Future<Output = Result<i64, ClientError>> + Send { Counter::get(this) }
    fn add(this: &Counter, number: i64) -> impl Future<Output = Result<i64, ClientError>> + Send { Counter::add(this, number) }
    fn writer(this: &Counter) -> CounterWriter { Counter::writer(this) }
}

mod counter_writer {
    use super::*;
    fn traits(this: CounterWriter) -> impl Debug + Send + Sync { this }
    fn add(this: &mut CounterWriter, number: i64) -> impl Future<Output = Result<i64, ClientError>> + Send { CounterWriter::add(this, number) }
}

mod credentials {
    use super::*;
    fn traits(this: Credentials) -> impl Clone + PartialEq + Eq + Debug + Send + Sync { this }
    fn variants(this: Credentials) {
        match this {
            Credentials::Password { user, password } => { is::<String>(user); is::<String>(password); }
            Credentials::Token(a) => { is::<String>(a); }
        }
    }
    fn header(this: &Credentials) -> Result<HeaderValue, ClientError> { Credentials::header(this) }
    fn from_environment() -> Result<Option<Credentials>, EnvironmentError> { Credentials::from_environment() }
}

mod decided {
    use super::*;
    fn traits(this: Decided) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Decided) {
        match this {
            Decided::Done { version } => { is::<u64>(version); }
            Decided::Refused { version, why } => { is::<u64>(version); is::<String>(why); }
        }
    }
}

mod detail {
    use super::*;
    fn traits(this: Detail) -> impl Clone + Copy + Debug + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Detail) {
        match this {
            Detail::Sums => {}
            Detail::Partitions => {}
        }
    }
}

mod document {
    use super::*;
    fn traits(this: Document) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Document) {
        match this {
            Document::Counter(a) => { is::<Amount>(a); }
            Document::Register(a) => { is::<Bytes>(a); }
            Document::Flag(a) => { is::<bool>(a); }
            Document::Min(a) => { is::<i64>(a); }
            Document::Max(a) => { is::<i64>(a); }
            Document::Distinct(a) => { is::<Sketch>(a); }
            Document::Set(a) => { is::<BTreeSet<Bytes>>(a); }
            Document::Sorted(a) => { is::<BTreeMap<Bytes, Bytes>>(a); }
            Document::Map(a) => { is::<BTreeMap<Bytes, Document>>(a); }
        }
    }
    const fn kind(this: &Document) -> Kind { Document::kind(this) }
    const fn empty(container: Container) -> Document { Document::empty(container) }
    fn is_empty(this: &Document) -> bool { Document::is_empty(this) }
    fn bytes(this: &Document) -> usize { Document::bytes(this) }
    fn insert(this: &mut Document, name: Bytes, value: Document) { Document::insert(this, name, value) }
}

mod endpoint {
    use super::*;
    fn traits(this: Endpoint) -> impl Clone + Debug + PartialEq + Eq + FromStr + Display + Send + Sync { this }
    fn authority(this: &Endpoint) -> &str { Endpoint::authority(this) }
    fn as_authority(this: &Endpoint) -> &Authority { Endpoint::as_authority(this) }
    fn is_encrypted(this: &Endpoint) -> bool { Endpoint::is_encrypted(this) }
    fn with_tls(this: Endpoint, tls: &Tls) -> Endpoint { Endpoint::with_tls(this, tls) }
    fn of_member(this: &Endpoint, address: &str) -> Result<Endpoint, InvalidEndpoint> { Endpoint::of_member(this, address) }
    fn signed_in(this: Endpoint, credentials: Credentials) -> Endpoint { Endpoint::signed_in(this, credentials) }
    fn or_token(this: Endpoint, token: String) -> Endpoint { Endpoint::or_token(this, token) }
    fn credentials(this: &Endpoint) -> Option<&Credentials> { Endpoint::credentials(this) }
    fn tls(this: &Endpoint) -> Option<&Tls> { Endpoint::tls(this) }
}

mod endures_document {
    use super::*;
    fn traits(this: EnduresDocument) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(data: LossesDocument, quorum: LossesDocument) -> EnduresDocument { EnduresDocument { data, quorum } }
}

mod entry_document {
    use super::*;
    fn traits(this: EntryDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(actor: String, counter: u64) -> EntryDocument { EntryDocument { actor, counter } }
}

mod environment_error {
    use super::*;
    fn traits(this: EnvironmentError) -> impl Clone + Debug + Error + Send + Sync { this }
    fn variants(this: EnvironmentError) {
        match this {
            EnvironmentError::Endpoint(a) => { is::<InvalidEndpoint>(a); }
            EnvironmentError::Certificate(a) => { is::<InvalidPem>(a); }
            EnvironmentError::Key { variable, source } => { is::<&'static str>(variable); is::<InvalidClientKey>(source); }
            EnvironmentError::File { path, cause } => { is::<String>(path); is::<String>(cause); }
            _ => {}
        }
    }
}

mod estimate_document {
    use super::*;
    fn traits(this: EstimateDocument) -> impl Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(n: u8, r: u8, w: u8, dw: u8, stale: Vec<StaleDocument>, seen_by_99_percent_ms: f64, seen_by_999_per_mille_ms: f64) -> EstimateDocument { EstimateDocument { n, r, w, dw, stale, seen_by_99_percent_ms, seen_by_999_per_mille_ms } }
    fn together<'a>(told: impl IntoIterator<Item = &'a StalenessDocument>) -> Vec<EstimateDocument> { EstimateDocument::together(told) }
}

mod expiry {
    use super::*;
    fn traits(this: Expiry) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Expiry) {
        match this {
            Expiry::OfBucket => {}
            Expiry::Never => {}
            Expiry::After(a) => { is::<Duration>(a); }
            Expiry::At(a) => { is::<SystemTime>(a); }
        }
    }
}

mod fetched {
    use super::*;
    fn traits(this: Fetched) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Fetched) {
        match this {
            Fetched::Object(a) => { is::<Object>(a); }
            Fetched::Siblings(a) => { is::<Siblings>(a); }
            Fetched::NotFound { context } => { is::<Option<Context>>(context); }
        }
    }
}

mod found {
    use super::*;
    fn traits(this: Found<u8>) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal<T>(value: Option<T>, context: Option<Context>, versions: usize) -> Found<T> { Found { value, context, versions } }
}

mod functions {
    use super::*;
    fn password_of_environment() -> Result<Option<String>, EnvironmentError> { stator_client::password_of_environment() }
    fn object_path(bucket: &[u8], key: &[u8]) -> String { stator_client::object_path(bucket, key) }
}

mod head {
    use super::*;
    fn traits(this: Head) -> impl Clone + Debug + Default + PartialEq + Eq + Send + Sync { this }
    fn literal(context: Option<Context>, content_type: Option<String>, etag: Option<String>, written_at: Option<String>, meta: Vec<(String, String)>, deletions: u32) -> Head { Head { context, content_type, etag, written_at, meta, deletions } }
}

mod health {
    use super::*;
    fn traits(this: Health) -> impl Clone + Debug + PartialEq + Eq + Serialize + Display + Send + Sync { this }
    fn literal(state: HealthState, what: String, works: String, to_do: String, under_replicated: Vec<UnderReplicatedDocument>, endures: Option<EnduresDocument>) -> Health { Health { state, what, works, to_do, under_replicated, endures } }
    fn of<'a>(cluster: &ClusterDocument, said: impl IntoIterator<Item = Result<&'a NodeDocument, &'a str>>) -> Health { Health::of(cluster, said) }
}

mod health_state {
    use super::*;
    fn traits(this: HealthState) -> impl Clone + Copy + Debug + PartialEq + Eq + Serialize + Send + Sync { this }
    fn variants(this: HealthState) {
        match this {
            HealthState::Healthy => {}
            HealthState::Degraded => {}
            HealthState::Failing => {}
        }
    }
}

mod hint_document {
    use super::*;
    fn traits(this: HintDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(owner: String, id: String, state: StateDocument) -> HintDocument { HintDocument { owner, id, state } }
}

mod hints_document {
    use super::*;
    fn traits(this: HintsDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(owner: String, id: String, objects: u64, bytes: u64, oldest_unix_ms: Option<u64>) -> HintsDocument { HintsDocument { owner, id, objects, bytes, oldest_unix_ms } }
}

mod history_document {
    use super::*;
    fn traits(this: HistoryDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, id: String, step_seconds: u64, steps: Vec<StepDocument>) -> HistoryDocument { HistoryDocument { name, id, step_seconds, steps } }
}

mod human {
    use super::*;
    fn duration(text: &str, plain: fn(u64) -> Duration) -> Option<Duration> { stator_client::human::duration(text, plain) }
    fn bytes(text: &str) -> Option<u64> { stator_client::human::bytes(text) }
    fn closest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> { stator_client::human::closest(name, known) }
    fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String { stator_client::human::did_you_mean(name, known) }
    fn counted(number: u64, noun: &str) -> String { stator_client::human::counted(number, noun) }
}

mod invalid_client_key {
    use super::*;
    fn traits(this: InvalidClientKey) -> impl Clone + Copy + Debug + PartialEq + Eq + Error + Send + Sync { this }
}

mod invalid_endpoint {
    use super::*;
    fn traits(this: InvalidEndpoint) -> impl Clone + Debug + PartialEq + Eq + Error + Send + Sync { this }
    fn literal(text: String, why: String) -> InvalidEndpoint { InvalidEndpoint { text, why } }
}

mod invalid_pem {
    use super::*;
    fn traits(this: InvalidPem) -> impl Clone + Debug + PartialEq + Eq + Error + Send + Sync { this }
}

mod json {
    use super::*;
    fn text(bytes: &[u8]) -> String { stator_client::types::json::text(bytes) }
    fn bytes(text: &str) -> Result<Bytes, TypeError> { stator_client::types::json::bytes(text) }
    fn write(document: &Document) -> String { stator_client::types::json::write(document) }
    fn write_update(update: &Update) -> String { stator_client::types::json::write_update(update) }
    fn read(json: &[u8]) -> Result<Document, TypeError> { stator_client::types::json::read(json) }
    fn read_update(json: &[u8]) -> Result<Update, TypeError> { stator_client::types::json::read_update(json) }
    fn to_value(document: &Document, expires_at: Option<WallTime>) -> stator_core::object::Value { stator_client::types::json::to_value(document, expires_at) }
    fn is_typed(value: &stator_core::object::Value) -> bool { stator_client::types::json::is_typed(value) }
    fn kind_of(value: &stator_core::object::Value) -> Option<Kind> { stator_client::types::json::kind_of(value) }
    const MEDIA_TYPE: &str = stator_client::types::json::MEDIA_TYPE;
}

mod key_entry {
    use super::*;
    fn traits(this: KeyEntry) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal(key: Bytes, state: String, cursor: String) -> KeyEntry { KeyEntry { key, state, cursor } }
}

mod key_stream {
    use super::*;
    fn traits(this: KeyStream) -> impl Debug + Send { this }
    fn next(this: &mut KeyStream) -> impl Future<Output = Result<Option<KeyEntry>, ClientError>> + Send { KeyStream::next(this) }
}

mod keys_query {
    use super::*;
    fn traits(this: KeysQuery) -> impl Clone + Debug + Default + Send + Sync { this }
    fn literal(limit: Option<u64>, after: Option<String>, include: Option<String>) -> KeysQuery { KeysQuery { limit, after, include } }
}

mod kind {
    use super::*;
    fn traits(this: Kind) -> impl Clone + Copy + Debug + PartialEq + Eq + PartialOrd + Ord + Display + Send + Sync { this }
    fn variants(this: Kind) {
        match this {
            Kind::Counter => {}
            Kind::Register => {}
            Kind::Flag => {}
            Kind::Min => {}
            Kind::Max => {}
            Kind::Distinct => {}
            Kind::Set => {}
            Kind::Sorted => {}
            Kind::Map => {}
        }
    }
    const fn name(this: Kind) -> &'static str { Kind::name(this) }
    const fn container(this: Kind) -> Option<Container> { Kind::container(this) }
    const ALL: [Kind; 9] = Kind::ALL;
}

mod lease {
    use super::*;
    fn traits(this: Lease) -> impl Debug + Send + Sync { this }
    fn token(this: &Lease) -> u64 { Lease::token(this) }
    fn is_surely_held(this: &Lease) -> bool { Lease::is_surely_held(this) }
    fn lost(this: &Lease) -> impl Future<Output = ()> + Send { Lease::lost(this) }
    fn release(this: Lease) -> impl Future<Output = Result<bool, ClientError>> + Send { Lease::release(this) }
}

mod locate_document {
    use super::*;
    fn traits(this: LocateDocument) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(token: String, partition: u32, ring_version: u64, primaries: Vec<LocatedNode>, fallbacks: Vec<LocatedNode>) -> LocateDocument { LocateDocument { token, partition, ring_version, primaries, fallbacks } }
}

mod located_node {
    use super::*;
    fn traits(this: LocatedNode) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, id: String, state: String) -> LocatedNode { LocatedNode { name, id, state } }
}

mod losses_document {
    use super::*;
    fn traits(this: LossesDocument) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(nodes: u32, zones: u32, partitions_short: u32) -> LossesDocument { LossesDocument { nodes, zones, partitions_short } }
}

mod map {
    use super::*;
    fn traits(this: Map) -> impl Clone + Debug + Send + Sync { this }
    fn literal(inner: TypedObject) -> Map { Map(inner) }
    fn fields(this: &Map) -> impl Future<Output = Result<BTreeMap<Bytes, Document>, ClientError>> + Send { Map::fields(this) }
    async fn get(this: &Map, field: impl AsRef<[u8]>) -> Result<Option<Document>, ClientError> { Map::get(this, field).await }
    async fn set(this: &Map, field: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), ClientError> { Map::set(this, field, value).await }
    async fn update(this: &Map, field: impl Into<Bytes>, update: Update) -> Result<Option<Document>, ClientError> { Map::update(this, field, update).await }
    async fn remove(this: &Map, field: impl Into<Bytes>) -> Result<(), ClientError> { Map::remove(this, field).await }
}

mod member_document {
    use super::*;
    fn traits(this: MemberDocument) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, id: String, address: String, http: String, zone: String, weight: u32, state: String, phi: f64, share: f64, hints: Option<u64>, ring_version: u64, silent_ms: Option<u64>) -> MemberDocument { MemberDocument { name, id, address, http, zone, weight, state, phi, share, hints, ring_version, silent_ms } }
}

mod merge {
    use super::*;
    struct Cart;
    impl Merge for Cart { fn merge(_siblings: Vec<Self>) -> Self { Self } }
}

mod new_object {
    use super::*;
    fn traits(this: NewObject) -> impl Clone + Debug + Default + Send + Sync { this }
    fn literal(value: Bytes, content_type: Option<String>, meta: Vec<(String, String)>, ttl: Option<Duration>) -> NewObject { NewObject { value, content_type, meta, ttl } }
}

mod node_document {
    use super::*;
    fn traits(this: NodeDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, id: String, removed: bool, ring_version: u64, ring_partitions: u64, version: String, uptime_seconds: u64, disk_bytes: u64, store_moved_percent: Option<u8>, unencrypted: Vec<String>, open_to_all: Vec<String>, approximate_objects: u64, shards: u64, silent_shards: u64, hints: Vec<HintsDocument>, counting_hints: bool, misplaced_hints: bool, replicas: u64, trees_building: u64, not_counting: u64, set_aside: u64, compared_within_seconds: u64, comparisons_outstanding: u64, scrubbed_within_seconds: u64, under_replicated: Option<Vec<UnderReplicatedDocument>>, disk_reserved: bool, since_start: SinceStartDocument, partitions: Vec<PartitionDocument>) -> NodeDocument { NodeDocument { name, id, removed, ring_version, ring_partitions, version, uptime_seconds, disk_bytes, store_moved_percent, unencrypted, open_to_all, approximate_objects, shards, silent_shards, hints, counting_hints, misplaced_hints, replicas, trees_building, not_counting, set_aside, compared_within_seconds, comparisons_outstanding, scrubbed_within_seconds, under_replicated, disk_reserved, since_start, partitions } }
}

mod object {
    use super::*;
    fn traits(this: Object) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal(value: Bytes, head: Head) -> Object { Object { value, head } }
}

mod object_name {
    use super::*;
    fn traits(this: ObjectName<'static>) -> impl Clone + Copy + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal<'a>(bucket: &'a [u8], key: &'a [u8]) -> ObjectName<'a> { ObjectName { bucket, key } }
}

mod outcome {
    use super::*;
    fn traits(this: Outcome) -> impl Clone + Copy + Debug + PartialEq + Eq + Hash + Send + Sync { this }
    fn variants(this: Outcome) {
        match this {
            Outcome::Refused => {}
            Outcome::Indeterminate => {}
        }
    }
}

mod partition_document {
    use super::*;
    fn traits(this: PartitionDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(partition: u32, root: Option<String>, counts: bool, in_sync: Option<Vec<String>>, wanted: u64, compared_ms: Option<u64>, actor: Option<String>, bytes: u64, round: u64, set_aside: u64) -> PartitionDocument { PartitionDocument { partition, root, counts, in_sync, wanted, compared_ms, actor, bytes, round, set_aside } }
}

mod plan_change {
    use super::*;
    fn traits(this: PlanChange) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(kind: String, node: String, more: serde_json::Map<String, Value>) -> PlanChange { PlanChange { kind, node, more } }
}

mod plan_document {
    use super::*;
    fn traits(this: PlanDocument) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(version: u64, digest: String, changes: Vec<PlanChange>, moves: Vec<PlanMove>, partitions: u64, bytes: u64, seconds: u64, members: Vec<PlanMember>, warnings: Vec<String>) -> PlanDocument { PlanDocument { version, digest, changes, moves, partitions, bytes, seconds, members, warnings } }
}

mod plan_member {
    use super::*;
    fn traits(this: PlanMember) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, share_before: f64, share_after: f64) -> PlanMember { PlanMember { name, share_before, share_after } }
}

mod plan_move {
    use super::*;
    fn traits(this: PlanMove) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(partition: u32, to: String, from: Option<String>, more: serde_json::Map<String, Value>) -> PlanMove { PlanMove { partition, to, from, more } }
}

mod problem {
    use super::*;
    fn traits(this: Problem) -> impl Clone + Debug + PartialEq + Eq + Display + Error + Send + Sync { this }
    fn literal(status: u16, slug: String, title: String, detail: String, outcome: Outcome, retry_after: Option<Duration>) -> Problem { Problem { status, slug, title, detail, outcome, retry_after } }
}

mod replica_counts {
    use super::*;
    fn traits(this: ReplicaCounts) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Serialize + Send + Sync { this }
    fn literal(acked: u32, primaries: u32, fallbacks: u32, durable: u32) -> ReplicaCounts { ReplicaCounts { acked, primaries, fallbacks, durable } }
}

mod replica_delays_document {
    use super::*;
    fn traits(this: ReplicaDelaysDocument) -> impl Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(node: String, trip: SpreadDocument, sync: SpreadDocument) -> ReplicaDelaysDocument { ReplicaDelaysDocument { node, trip, sync } }
}

mod replica_document {
    use super::*;
    fn traits(this: ReplicaDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, id: String, partition: u32, is_replica: bool, counts: bool, round: u64, state: Option<StateDocument>, unreadable: Option<String>, hints: Vec<HintDocument>) -> ReplicaDocument { ReplicaDocument { name, id, partition, is_replica, counts, round, state, unreadable, hints } }
}

mod request_options {
    use super::*;
    fn traits(this: RequestOptions) -> impl Clone + Debug + Default + Send + Sync { this }
    fn literal(quorum: QuorumOptions, timeout: Option<Duration>) -> RequestOptions { RequestOptions { quorum, timeout } }
}

mod ring_client {
    use super::*;
    fn traits(this: RingClient) -> impl Clone + Debug + Send + Sync { this }
    fn changes(this: &RingClient, bucket: &[u8], query: ChangesQuery) -> ChangeStream { RingClient::changes(this, bucket, query) }
    fn new(options: RingOptions) -> RingClient { RingClient::new(options) }
    fn http(this: &RingClient) -> &Client { RingClient::http(this) }
    fn get(this: &RingClient, name: ObjectName<'_>, options: &RequestOptions) -> impl Future<Output = Result<Fetched, ClientError>> + Send { RingClient::get(this, name, options) }
    fn put(this: &RingClient, name: ObjectName<'_>, object: NewObject, context: Option<&Context>, options: &RequestOptions) -> impl Future<Output = Result<Written, ClientError>> + Send { RingClient::put(this, name, object, context, options) }
    fn delete(this: &RingClient, name: ObjectName<'_>, context: Option<&Context>, options: &RequestOptions) -> impl Future<Output = Result<Written, ClientError>> + Send { RingClient::delete(this, name, context, options) }
    fn write(this: &RingClient, name: ObjectName<'_>, change: Change, context: Option<&Context>, options: &RequestOptions) -> impl Future<Output = Result<(Written, Option<Versions>), ClientError>> + Send { RingClient::write(this, name, change, context, options) }
    fn session(this: &RingClient) -> Session { RingClient::session(this) }
    fn strong(this: &RingClient, name: impl Into<Bytes>) -> StrongBucket { RingClient::strong(this, name) }
    fn bucket<T>(this: &RingClient, name: impl Into<Bytes>) -> Bucket<T> { RingClient::bucket(this, name) }
    fn typed(this: &RingClient, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> TypedObject { RingClient::typed(this, bucket, key) }
    fn counter(this: &RingClient, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Counter { RingClient::counter(this, bucket, key) }
    fn set(this: &RingClient, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Set { RingClient::set(this, bucket, key) }
    fn map(this: &RingClient, bucket: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Map { RingClient::map(this, bucket, key) }
}

mod ring_options {
    use super::*;
    fn traits(this: RingOptions) -> impl Clone + Debug + Send + Sync { this }
    fn from_environment() -> Result<RingOptions, EnvironmentError> { RingOptions::from_environment() }
    fn literal(endpoints: Vec<Endpoint>, seeds: Vec<String>, key: Option<ClientKey>, coordinators: Coordinators) -> RingOptions { RingOptions { endpoints, seeds, key, coordinators } }
    fn new(endpoint: Endpoint) -> RingOptions { RingOptions::new(endpoint) }
    fn with_key(this: RingOptions, key: Option<ClientKey>) -> RingOptions { RingOptions::with_key(this, key) }
    fn and_endpoint(this: RingOptions, endpoint: Endpoint) -> RingOptions { RingOptions::and_endpoint(this, endpoint) }
    fn with_coordinators(this: RingOptions, coordinators: Coordinators) -> RingOptions { RingOptions::with_coordinators(this, coordinators) }
}

mod secret_document {
    use super::*;
    fn traits(this: SecretDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(id: String, kind: String, created: String) -> SecretDocument { SecretDocument { id, kind, created } }
}

mod session {
    use super::*;
    fn traits(this: Session) -> impl Clone + Debug + Send + Sync { this }
    fn get(this: &mut Session, name: ObjectName<'_>, options: &RequestOptions) -> impl Future<Output = Result<Fetched, ClientError>> + Send { Session::get(this, name, options) }
    fn put(this: &mut Session, name: ObjectName<'_>, object: NewObject, options: &RequestOptions) -> impl Future<Output = Result<Written, ClientError>> + Send { Session::put(this, name, object, options) }
    fn delete(this: &mut Session, name: ObjectName<'_>, options: &RequestOptions) -> impl Future<Output = Result<Written, ClientError>> + Send { Session::delete(this, name, options) }
    fn context<'a>(this: &'a Session, name: ObjectName<'_>) -> Option<&'a Context> { Session::context(this, name) }
    fn forget(this: &mut Session, name: ObjectName<'_>) { Session::forget(this, name) }
}

mod set {
    use super::*;
    fn traits(this: Set) -> impl Clone + Debug + Send + Sync { this }
    fn literal(inner: TypedObject) -> Set { Set(inner) }
    fn members(this: &Set) -> impl Future<Output = Result<BTreeSet<Bytes>, ClientError>> + Send { Set::members(this) }
    async fn contains(this: &Set, member: impl AsRef<[u8]>) -> Result<bool, ClientError> { Set::contains(this, member).await }
    async fn insert(this: &Set, members: impl IntoIterator<Item: Into<Bytes>>) -> Result<(), ClientError> { Set::insert(this, members).await }
    async fn remove(this: &Set, members: impl IntoIterator<Item: Into<Bytes>>) -> Result<(), ClientError> { Set::remove(this, members).await }
}

mod sibling {
    use super::*;
    fn traits(this: Sibling) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal(value: Bytes, content_type: Option<String>, etag: Option<String>, written_at: Option<String>, deleted: bool, meta: BTreeMap<String, String>) -> Sibling { Sibling { value, content_type, etag, written_at, deleted, meta } }
}

mod siblings {
    use super::*;
    fn traits(this: Siblings) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal(context: Option<Context>, siblings: Vec<Sibling>) -> Siblings { Siblings { context, siblings } }
}

mod since {
    use super::*;
    fn traits(this: Since) -> impl Clone + Debug + Default + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Since) {
        match this {
            Since::Beginning => {}
            Since::Now => {}
            Since::Position(a) => { is::<String>(a); }
        }
    }
}

mod since_start_document {
    use super::*;
    fn traits(this: SinceStartDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(hints_delivered: u64, read_repairs: u64, exchanges: u64, exchanged_objects: u64, exchanged_bytes: u64, damaged: u64, healed: u64, more: BTreeMap<String, u64>) -> SinceStartDocument { SinceStartDocument { hints_delivered, read_repairs, exchanges, exchanged_objects, exchanged_bytes, damaged, healed, more } }
}

mod sketch {
    use super::*;
    fn traits(this: Sketch) -> impl Clone + Debug + Default + PartialEq + Eq + Hash + Send + Sync { this }
    fn of<T: AsRef<[u8]>>(items: impl IntoIterator<Item = T>) -> Sketch { Sketch::of(items) }
    fn decode(bytes: Bytes) -> Option<Sketch> { Sketch::decode(bytes) }
    const fn as_bytes(this: &Sketch) -> &Bytes { Sketch::as_bytes(this) }
    fn union(this: &Sketch, other: &Sketch) -> Sketch { Sketch::union(this, other) }
    fn estimate(this: &Sketch) -> u64 { Sketch::estimate(this) }
}

mod spread_document {
    use super::*;
    fn traits(this: SpreadDocument) -> impl Clone + Copy + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(p50_ms: f64, p99_ms: f64, p999_ms: f64) -> SpreadDocument { SpreadDocument { p50_ms, p99_ms, p999_ms } }
}

mod stage_request {
    use super::*;
    fn traits(this: StageRequest) -> impl Clone + Debug + Serialize + Send + Sync { this }
    fn variants(this: StageRequest) {
        match this {
            StageRequest::Leave { node } => { is::<String>(node); }
            StageRequest::Replace { node, by } => { is::<String>(node); is::<String>(by); }
            StageRequest::Remove { node } => { is::<String>(node); }
            StageRequest::Weight { node, weight } => { is::<String>(node); is::<u32>(weight); }
            StageRequest::Zone { node, zone } => { is::<String>(node); is::<String>(zone); }
        }
    }
}

mod stale_document {
    use super::*;
    fn traits(this: StaleDocument) -> impl Clone + Copy + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(after_ms: f64, probability: f64) -> StaleDocument { StaleDocument { after_ms, probability } }
}

mod staleness_document {
    use super::*;
    fn traits(this: StalenessDocument) -> impl Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(node: String, id: String, watched_puts: u32, own_sync: Option<SpreadDocument>, replicas: Vec<ReplicaDelaysDocument>, estimates: Vec<EstimateDocument>) -> StalenessDocument { StalenessDocument { node, id, watched_puts, own_sync, replicas, estimates } }
}

mod staleness_query {
    use super::*;
    fn traits(this: StalenessQuery) -> impl Clone + Debug + Default + PartialEq + Send + Sync { this }
    fn literal(n: Option<u8>, r: Option<u8>, w: Option<u8>, dw: Option<u8>, after_ms: Vec<f64>) -> StalenessQuery { StalenessQuery { n, r, w, dw, after_ms } }
}

mod state_document {
    use super::*;
    fn traits(this: StateDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(digest: String, bytes: u64, conflicts: String, vector: Vec<EntryDocument>, siblings: Vec<VersionDocument>, siblings_count: u64) -> StateDocument { StateDocument { digest, bytes, conflicts, vector, siblings, siblings_count } }
}

mod step_document {
    use super::*;
    fn traits(this: StepDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(gets: u64, gets_failed: u64, puts: u64, puts_refused: u64, puts_indeterminate: u64, get_micros: BTreeMap<u64, u64>, put_micros: BTreeMap<u64, u64>, read_repairs: u64, hedged: u64, hints_stored: u64, hints_delivered: u64, hints_held: u64, exchanged_objects: u64) -> StepDocument { StepDocument { gets, gets_failed, puts, puts_refused, puts_indeterminate, get_micros, put_micros, read_repairs, hedged, hints_stored, hints_delivered, hints_held, exchanged_objects } }
}

mod stored_bucket_document {
    use super::*;
    fn traits(this: StoredBucketDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(bucket: String, stored: StoredDocument, exact: bool) -> StoredBucketDocument { StoredBucketDocument { bucket, stored, exact } }
}

mod stored_buckets_document {
    use super::*;
    fn traits(this: StoredBucketsDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(buckets: Vec<StoredBucketDocument>, not_counted: Vec<String>, not_asked: Vec<String>) -> StoredBucketsDocument { StoredBucketsDocument { buckets, not_counted, not_asked } }
}

mod stored_document {
    use super::*;
    fn traits(this: StoredDocument) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(objects: u64, conflicts: u64, deletions: u64, bytes: u64) -> StoredDocument { StoredDocument { objects, conflicts, deletions, bytes } }
}

mod stored_level_document {
    use super::*;
    fn traits(this: StoredLevelDocument) -> impl Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(bucket: String, prefix: String, stored: StoredDocument, prefixes: Vec<StoredPrefixDocument>, other_prefixes: StoredDocument, keys: StoredDocument, exact: bool, read_percent: f64, read_keys: u64) -> StoredLevelDocument { StoredLevelDocument { bucket, prefix, stored, prefixes, other_prefixes, keys, exact, read_percent, read_keys } }
}

mod stored_object {
    use super::*;
    fn traits(this: StoredObject) -> impl Clone + Debug + Default + PartialEq + Eq + Send + Sync { this }
    fn literal(context: Option<Context>, etag: Option<String>, values: Vec<StoredValue>) -> StoredObject { StoredObject { context, etag, values } }
}

mod stored_part_document {
    use super::*;
    fn traits(this: StoredPartDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, id: String, buckets: Vec<BucketPartDocument>, others_empty: u64) -> StoredPartDocument { StoredPartDocument { name, id, buckets, others_empty } }
}

mod stored_prefix_document {
    use super::*;
    fn traits(this: StoredPrefixDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(prefix: String, stored: StoredDocument) -> StoredPrefixDocument { StoredPrefixDocument { prefix, stored } }
}

mod stored_value {
    use super::*;
    fn traits(this: StoredValue) -> impl Clone + Debug + Default + PartialEq + Eq + Send + Sync { this }
    fn literal(value: Bytes, content_type: Option<String>, meta: BTreeMap<String, String>, written_at: Option<String>, expiry: Expiry) -> StoredValue { StoredValue { value, content_type, meta, written_at, expiry } }
}

mod strong_bucket {
    use super::*;
    fn traits(this: StrongBucket) -> impl Clone + Debug + Send + Sync { this }
    fn with_timeout(this: StrongBucket, timeout: Duration) -> StrongBucket { StrongBucket::with_timeout(this, timeout) }
    async fn get(this: &StrongBucket, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, ClientError> { StrongBucket::get(this, key).await }
    async fn put(this: &StrongBucket, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<u64, ClientError> { StrongBucket::put(this, key, value).await }
    async fn compare_and_set(this: &StrongBucket, key: impl AsRef<[u8]>, version: u64, value: impl Into<Bytes>) -> Result<Decided, ClientError> { StrongBucket::compare_and_set(this, key, version, value).await }
    async fn put_if(this: &StrongBucket, key: impl AsRef<[u8]>, object: NewObject, conditions: Conditions) -> Result<Decided, ClientError> { StrongBucket::put_if(this, key, object, conditions).await }
    async fn store_if(this: &StrongBucket, key: impl AsRef<[u8]>, value: StoredValue, conditions: Conditions) -> Result<Decided, ClientError> { StrongBucket::store_if(this, key, value, conditions).await }
    async fn delete_if(this: &StrongBucket, key: impl AsRef<[u8]>, conditions: Conditions) -> Result<Decided, ClientError> { StrongBucket::delete_if(this, key, conditions).await }
    async fn add(this: &StrongBucket, key: impl AsRef<[u8]>, number: i64) -> Result<i64, ClientError> { StrongBucket::add(this, key, number).await }
    async fn lock(this: &StrongBucket, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Option<Lock>, ClientError> { StrongBucket::lock(this, key, ttl).await }
    async fn lease(this: &StrongBucket, key: impl AsRef<[u8]>, value: impl Into<Bytes>, ttl: Duration) -> Result<Option<Lease>, ClientError> { StrongBucket::lease(this, key, value, ttl).await }
}

mod tally {
    use super::*;
    fn traits(this: Tally) -> impl Clone + Copy + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal(writer: u64, sequence: u64, total: Amount, since: WallTime) -> Tally { Tally { writer, sequence, total, since } }
}

mod tls {
    use super::*;
    fn traits(this: Tls) -> impl Clone + PartialEq + Eq + Debug + Send + Sync { this }
    fn system() -> Tls { Tls::system() }
    fn of_authorities(pem: &[u8]) -> Result<Tls, InvalidPem> { Tls::of_authorities(pem) }
    fn with_certificate(this: Tls, pem: &[u8]) -> Result<Tls, InvalidPem> { Tls::with_certificate(this, pem) }
    fn of_files(authorities: Option<&Path>, certificate: Option<&Path>, key: Option<&Path>) -> Result<Tls, InvalidPem> { Tls::of_files(authorities, certificate, key) }
    fn to_rustls(this: &Tls) -> Arc<ClientConfig> { Tls::to_rustls(this) }
}

mod transition_document {
    use super::*;
    fn traits(this: TransitionDocument) -> impl Clone + Debug + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(version: u64, partitions: u64, partitions_left: u64, bytes_left: u64, waits_for: Vec<String>) -> TransitionDocument { TransitionDocument { version, partitions, partitions_left, bytes_left, waits_for } }
}

mod type_error {
    use super::*;
    fn traits(this: TypeError) -> impl Clone + Debug + PartialEq + Eq + Error + Send + Sync { this }
    fn variants(this: TypeError) {
        match this {
            TypeError::WrongType { found, asked } => { is::<Option<Kind>>(found); is::<Kind>(asked); }
            TypeError::NotANumber => {}
            TypeError::Overflow => {}
            TypeError::Full => {}
            TypeError::Unsure => {}
            TypeError::Invalid(a) => { is::<String>(a); }
            TypeError::Unsupported(a) => { is::<String>(a); }
        }
    }
}

mod typed_error {
    use super::*;
    fn traits(this: TypedError) -> impl Clone + Debug + Error + Send + Sync { this }
    fn variants(this: TypedError) {
        match this {
            TypedError::Client(a) => { is::<ClientError>(a); }
            TypedError::Stored { key, cause } => { is::<String>(key); is::<String>(cause); }
            TypedError::Value(a) => { is::<String>(a); }
            _ => {}
        }
    }
}

mod typed_object {
    use super::*;
    fn traits(this: TypedObject) -> impl Clone + Debug + Send + Sync { this }
    const fn with_timeout(this: TypedObject, timeout: Duration) -> TypedObject { TypedObject::with_timeout(this, timeout) }
    fn get(this: &TypedObject) -> impl Future<Output = Result<Option<Document>, ClientError>> + Send { TypedObject::get(this) }
    async fn member(this: &TypedObject, name: impl AsRef<[u8]>) -> Result<Option<Document>, ClientError> { TypedObject::member(this, name).await }
    fn update(this: &TypedObject, update: &Update) -> impl Future<Output = Result<Option<Document>, ClientError>> + Send { TypedObject::update(this, update) }
    fn expire(this: &TypedObject, at: Option<SystemTime>) -> impl Future<Output = Result<bool, ClientError>> + Send { TypedObject::expire(this, at) }
    fn delete(this: &TypedObject) -> impl Future<Output = Result<(), ClientError>> + Send { TypedObject::delete(this) }
}

mod under_replicated_document {
    use super::*;
    fn traits(this: UnderReplicatedDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(partition: u32, in_sync: Vec<String>, wanted: u64) -> UnderReplicatedDocument { UnderReplicatedDocument { partition, in_sync, wanted } }
}

mod update {
    use super::*;
    fn traits(this: Update) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn variants(this: Update) {
        match this {
            Update::Add { amount, is_whole } => { is::<Amount>(amount); is::<bool>(is_whole); }
            Update::Tally(a) => { is::<Tally>(a); }
            Update::Min(a) => { is::<i64>(a); }
            Update::Max(a) => { is::<i64>(a); }
            Update::Observe(a) => { is::<Sketch>(a); }
            Update::Members(a) => { is::<BTreeMap<Bytes, bool>>(a); }
            Update::Fields(a) => { is::<BTreeMap<Bytes, Option<Update>>>(a); }
            Update::Scores(a) => { is::<BTreeMap<Bytes, Option<Update>>>(a); }
            Update::Set(a) => { is::<Document>(a); }
        }
    }
    const fn add(amount: Amount) -> Update { Update::add(amount) }
    const fn kind(this: &Update) -> Kind { Update::kind(this) }
    fn with_members_of(document: Document) -> Update { Update::with_members_of(document) }
    fn has_tally(this: &Update) -> bool { Update::has_tally(this) }
    fn named_in(this: &Update, value: Document) -> Option<Document> { Update::named_in(this, value) }
    fn check(this: &Update, now: WallTime) -> Result<(), TypeError> { Update::check(this, now) }
    fn apply(this: &Update, before: Option<Document>) -> Result<Option<Document>, TypeError> { Update::apply(this, before) }
}

mod user_changes {
    use super::*;
    fn traits(this: UserChanges) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(grant: Vec<String>, revoke: Vec<String>, password: Option<String>, keep_passwords: bool, token: bool, remove_secrets: Vec<String>, requests_per_second: Option<u32>, max_object_bytes: Option<u64>) -> UserChanges { UserChanges { grant, revoke, password, keep_passwords, token, remove_secrets, requests_per_second, max_object_bytes } }
}

mod user_document {
    use super::*;
    fn traits(this: UserDocument) -> impl Clone + Debug + Default + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(name: String, grants: Vec<String>, secrets: Vec<SecretDocument>, requests_per_second: Option<u32>, max_object_bytes: Option<u64>, token: Option<String>) -> UserDocument { UserDocument { name, grants, secrets, requests_per_second, max_object_bytes, token } }
}

mod users_document {
    use super::*;
    fn traits(this: UsersDocument) -> impl Clone + Debug + Default + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(enforced: bool, users: Vec<UserDocument>) -> UsersDocument { UsersDocument { enforced, users } }
}

mod version_document {
    use super::*;
    fn traits(this: VersionDocument) -> impl Clone + Debug + Default + PartialEq + Eq + Serialize + DeserializeOwned + Send + Sync { this }
    fn literal(dot: EntryDocument, written_at: String, deleted: bool, expires_at: Option<String>, content_type: Option<String>, bytes: u64, value: Option<String>) -> VersionDocument { VersionDocument { dot, written_at, deleted, expires_at, content_type, bytes, value } }
}

mod versioned {
    use super::*;
    fn traits(this: Versioned) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal(value: Bytes, version: u64) -> Versioned { Versioned { value, version } }
}

mod versions {
    use super::*;
    fn traits(this: Versions) -> impl Clone + Copy + Debug + Default + PartialEq + Eq + Serialize + Send + Sync { this }
    fn literal(values: u32, deletions: u32) -> Versions { Versions { values, deletions } }
}

mod written {
    use super::*;
    fn traits(this: Written) -> impl Clone + Debug + PartialEq + Eq + Send + Sync { this }
    fn literal(context: Option<Context>, replicas: ReplicaCounts) -> Written { Written { context, replicas } }
}
