use std::net::Ipv4Addr;
use std::time::Duration;

use stator_core::access::{self, Denied, Grant, Revocation, SecretId, UserChange};
use stator_core::bucket::Moment;
use stator_core::identity::NodeId;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::time::{Stamp, WallTime};
use tokio::time::Instant;

use super::*;

const LOCALHOST: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));

fn at(millis: u64) -> Moment {
    (Stamp::at(WallTime::from_millis(millis)), NodeId::new(1))
}

fn password(id: u64, text: &str) -> (SecretId, stator_core::access::Secret) {
    (SecretId(id), stator_core::access::Secret::Password(hash_password(text.as_bytes(), [7; 16])))
}

fn change(is_new: bool) -> UserChange {
    UserChange {
        name: "ann".parse().expect("a name"),
        is_new,
        secret: None,
        revoked_secrets: Revocation::None,
        added_grants: Vec::new(),
        revoked_grants: Vec::new(),
        limits: Vec::new(),
    }
}

/// A cluster with the user `ann`, whose passwords are `first` and `second`, and whose token is `token`.
fn users() -> Access {
    let mut access = Access::default();
    let mut apply = |change: UserChange, millis| {
        let facts = access.change_facts(&change, at(millis)).expect("a change");
        access.merge(&facts);
    };
    let added_grants = Grant::parse("read:carts/eu/").expect("a grant");
    apply(UserChange { secret: Some(password(1, "first")), added_grants, ..change(true) }, 1);
    apply(UserChange { secret: Some(password(2, "second")), ..change(false) }, 2);
    let token = (SecretId(3), stator_core::access::Secret::Token(token_digest(b"token")));
    apply(UserChange { secret: Some(token), ..change(false) }, 3);
    access
}

fn control(secret: &[u8]) -> AccessControl {
    AccessControl::new(&[Secret::new(secret.to_vec())], None)
}

fn ann(id: u64) -> Caller {
    Caller::User("ann".parse().expect("a name"), Some(SecretId(id)))
}

fn object(bucket: &str, key: &str) -> ObjectKey {
    let bucket = BucketName::new(bucket.to_owned().into()).expect("a bucket");
    ObjectKey::new(bucket, Key::new(key.to_owned().into()).expect("a key"))
}

#[tokio::test]
async fn any_password_or_token_signs_in() {
    let (control, access) = (control(b"s3cret"), users());
    let sign_in = async |credentials| control.sign_in(&access, credentials, LOCALHOST).await;
    assert_eq!(sign_in(Credentials::Password("ann", b"first")).await, Ok(ann(1)));
    assert_eq!(sign_in(Credentials::Password("ann", b"second")).await, Ok(ann(2)));
    assert_eq!(sign_in(Credentials::Password("ann", b"token")).await, Ok(ann(3)));
    assert_eq!(sign_in(Credentials::Password("default", b"token")).await, Ok(ann(3)), "AUTH token");
    assert_eq!(sign_in(Credentials::Token(b"token")).await, Ok(ann(3)));
    let admin = Secret::new(b"s3cret".to_vec()).admin_token();
    assert_eq!(sign_in(Credentials::Token(admin.as_bytes())).await, Ok(Caller::Operator));
}

#[tokio::test]
async fn wrong_password_is_rejected_after_delay() {
    let (control, access) = (control(b"s3cret"), users());
    let sign_in = async |name, text| {
        let start = Instant::now();
        let credentials = Credentials::Password(name, text);
        (control.sign_in(&access, credentials, LOCALHOST).await.is_ok(), start.elapsed())
    };
    let min_delay = Duration::from_millis(900);
    for (name, text) in [("ann", &b"wrong"[..]), ("ann", b""), ("bob", b"first"), ("", b"first")] {
        let (is_ok, elapsed) = sign_in(name, text).await;
        assert!(!is_ok && elapsed > min_delay, "{name}: {elapsed:?}");
    }
    assert!(sign_in("ann", b"first").await.0);
}

#[tokio::test]
async fn revoking_invalidates_cached_password() {
    let (control, mut access) = (control(b"s3cret"), users());
    let credentials = Credentials::Password("ann", b"first");
    let caller = control.sign_in(&access, credentials, LOCALHOST).await.expect("a valid password");
    let object = object("carts", "eu/7");
    assert_eq!(caller.authorize(&access, access::Permission::Read, Resource::Key(&object)), Ok(()));

    let revoked_secrets = Revocation::Ids(vec![SecretId(1)]);
    let facts = access
        .change_facts(&UserChange { revoked_secrets, ..change(false) }, at(9))
        .expect("a change");
    access.merge(&facts);
    assert_eq!(control.sign_in(&access, credentials, LOCALHOST).await, Err(InvalidCredentials));
    let result = caller.authorize(&access, access::Permission::Read, Resource::Key(&object));
    assert_eq!(
        result,
        Err(Denied::SignedOut("ann".parse().expect("a name"))),
        "on open connections, too"
    );
    assert!(
        control.sign_in(&access, Credentials::Password("ann", b"second"), LOCALHOST).await.is_ok()
    );
}

#[test]
fn user_has_only_granted_permissions() {
    let access = users();
    let is_allowed = |caller: &Caller, permission, bucket, key| {
        caller.authorize(&access, permission, Resource::Key(&object(bucket, key))).is_ok()
    };
    assert!(is_allowed(&ann(1), access::Permission::Read, "carts", "eu/7"));
    assert!(!is_allowed(&ann(1), access::Permission::Read, "carts", "us/7"));
    assert!(!is_allowed(&ann(1), access::Permission::Read, "cartsy", "eu/7"));
    assert!(!is_allowed(&ann(1), access::Permission::Write, "carts", "eu/7"));
    assert!(!is_allowed(&Caller::Anonymous, access::Permission::Read, "carts", "eu/7"));
    assert!(is_allowed(&Caller::Operator, access::Permission::Write, "other", "k"));
}

#[test]
fn session_is_valid_only_in_signing_cluster() {
    let (access, claims) = (users(), Claims::User("ann".parse().expect("a name"), SecretId(2)));
    for secret in [&b"s3cret"[..], b""] {
        let token = control(secret).sign(&access, &claims);
        let session = control(secret).session(&access, token.as_bytes());
        assert_eq!(session.map(|session| session.caller), Some(ann(2)), "another node");
        assert_eq!(control(b"other").session(&access, token.as_bytes()), None);
        let forged = token.replacen(|c: char| c.is_ascii_lowercase(), "B", 1);
        assert_eq!(control(secret).session(&access, forged.as_bytes()), None);
    }
    // Without a secret, the key depends on stored hashes that only nodes know.
    let token = control(b"").sign(&Access::default(), &claims);
    assert_eq!(control(b"").session(&access, token.as_bytes()), None);
}

#[test]
fn operator_session_requires_secret() {
    let (control, access) = (control(b""), users());
    let token = control.sign(&access, &Claims::Operator);
    assert_eq!(control.session(&access, token.as_bytes()), None);
}

#[tokio::test]
async fn sessions_and_node_tokens_are_not_interchangeable() {
    let (control, access) = (control(b"s3cret"), users());
    for claims in [Claims::Operator, Claims::User("ann".parse().expect("a name"), SecretId(2))] {
        let token = control.sign(&access, &claims);
        let result =
            control.sign_in(&access, Credentials::Token(token.as_bytes()), LOCALHOST).await;
        assert_eq!(result, Err(InvalidCredentials));
    }
    let token = control.sign(&access, &Claims::Node(PeerScope::Status));
    assert_eq!(control.session(&access, token.as_bytes()), None);
    let result = control.sign_in(&access, Credentials::Token(token.as_bytes()), LOCALHOST).await;
    assert_eq!(result, Ok(Caller::Node(PeerScope::Status)));
}

#[test]
fn sign_out_does_not_affect_next_session() {
    let (control, mut access) = (control(b"s3cret"), users());
    for claims in [Claims::Operator, Claims::User("ann".parse().expect("a name"), SecretId(2))] {
        let mut ended_sessions = Vec::new();
        for _ in 0..2 * access::SignOuts::MAX_SESSIONS {
            let cookie = control.sign(&access, &claims);
            let session = control.session(&access, cookie.as_bytes()).expect("a new session");
            access
                .merge(&access.sign_out_facts(&session.user(), session.id).expect("not ended yet"));
            ended_sessions.push((cookie, Caller::Session(Box::new(session))));
        }
        for (cookie, live_caller) in ended_sessions {
            assert_eq!(control.session(&access, cookie.as_bytes()), None);
            assert!(live_caller.require_user(&access).is_err());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sign_outs_are_limited_per_user() {
    let (limiter, start) = (SignOutLimiter::default(), Instant::now());
    for _ in 0..3 {
        limiter.acquire(&UserName::native()).await;
    }
    limiter.acquire(&UserName::operator()).await;
    assert_eq!(start.elapsed().as_secs(), 2 * sign_outs::INTERVAL.as_secs());
}

#[test]
fn node_token_is_limited_to_its_scope() {
    let (access, key) = (users(), object("carts", "eu/7"));
    let node = Caller::Node(PeerScope::for_replica(&key));
    assert!(node.authorize(&access, access::Permission::Read, Resource::Key(&key)).is_ok());
    assert!(
        node.authorize(&access, access::Permission::Read, Resource::Key(&object("carts", "eu/8")))
            .is_err()
    );
    assert!(node.authorize(&access, access::Permission::Monitor, Resource::Cluster).is_err());

    // Reading a bucket's size does not permit listing its keys.
    let (node, bucket) = (Caller::Node(PeerScope::BucketSizes), key.bucket());
    assert!(node.authorize(&access, access::Permission::List, Resource::AllKeys(bucket)).is_ok());
    assert!(node.authorize(&access, access::Permission::List, Resource::AnyKey(bucket)).is_err());
    assert!(node.authorize(&access, access::Permission::Read, Resource::Key(&key)).is_err());
}

#[test]
fn native_connection_is_anonymous_without_secret() {
    assert_eq!(control(b"").native_caller(), Caller::Anonymous);
    assert_ne!(control(b"s3cret").native_caller(), Caller::Anonymous);
}
