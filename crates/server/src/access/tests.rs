use std::net::Ipv4Addr;
use std::time::Duration;

use stator_core::access::{self, Denied, Grant, Revocation, SecretId, UserChange};
use stator_core::bucket::Moment;
use stator_core::identity::NodeId;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::time::{Stamp, WallTime};
use tokio::time::Instant;

use super::*;

const HERE: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));

fn at(millis: u64) -> Moment {
    (Stamp::at(WallTime::from_millis(millis)), NodeId::new(1))
}

fn password(id: u64, text: &str) -> (SecretId, stator_core::access::Secret) {
    (SecretId(id), stator_core::access::Secret::Password(hashed(text.as_bytes(), [7; 16])))
}

fn change(is_new: bool) -> UserChange {
    UserChange {
        name: "ann".parse().expect("a name"),
        is_new,
        secret: None,
        revoked_secrets: Revocation::None,
        added_grants: Vec::new(),
        revoked_grants: Vec::new(),
        limits: None,
    }
}

/// A cluster with the user `ann`, whose passwords are `first` and `second`, and whose token is `token`.
fn users() -> Access {
    let mut access = Access::default();
    let mut apply = |change: UserChange, when| {
        let news = access.change_facts(&change, at(when)).expect("a change");
        access.merge(&news);
    };
    let granted = Grant::parse("read:carts/eu/").expect("a grant");
    apply(
        UserChange { secret: Some(password(1, "first")), added_grants: granted, ..change(true) },
        1,
    );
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
async fn each_password_and_token_of_a_user_is_enough() {
    let (control, access) = (control(b"s3cret"), users());
    let sign_in = async |given| control.sign_in(&access, given, HERE).await;
    assert_eq!(sign_in(Credentials::Password("ann", b"first")).await, Ok(ann(1)));
    assert_eq!(sign_in(Credentials::Password("ann", b"second")).await, Ok(ann(2)));
    assert_eq!(sign_in(Credentials::Password("ann", b"token")).await, Ok(ann(3)));
    assert_eq!(sign_in(Credentials::Password("default", b"token")).await, Ok(ann(3)), "AUTH token");
    assert_eq!(sign_in(Credentials::Token(b"token")).await, Ok(ann(3)));
    let admin = Secret::new(b"s3cret".to_vec()).admin_token();
    assert_eq!(sign_in(Credentials::Token(admin.as_bytes())).await, Ok(Caller::Operator));
}

#[tokio::test]
async fn a_wrong_password_is_answered_late_and_a_right_one_at_once() {
    let (control, access) = (control(b"s3cret"), users());
    let sign_in = async |name, text| {
        let began = Instant::now();
        let given = Credentials::Password(name, text);
        (control.sign_in(&access, given, HERE).await.is_ok(), began.elapsed())
    };
    let late = Duration::from_millis(900);
    for (name, text) in [("ann", &b"wrong"[..]), ("ann", b""), ("bob", b"first"), ("", b"first")] {
        let (is_right, took) = sign_in(name, text).await;
        assert!(!is_right && took > late, "{name}: {took:?}");
    }
    assert!(sign_in("ann", b"first").await.0);
}

#[tokio::test]
async fn a_remembered_password_ends_when_it_is_revoked() {
    let (control, mut access) = (control(b"s3cret"), users());
    let given = Credentials::Password("ann", b"first");
    let caller = control.sign_in(&access, given, HERE).await.expect("it is right");
    let object = object("carts", "eu/7");
    assert_eq!(caller.may(&access, access::Permission::Read, On::Key(&object)), Ok(()));

    let revoked = Revocation::Ids(vec![SecretId(1)]);
    let news = access
        .change_facts(&UserChange { revoked_secrets: revoked, ..change(false) }, at(9))
        .expect("a change");
    access.merge(&news);
    assert_eq!(control.sign_in(&access, given, HERE).await, Err(Wrong));
    let refused = caller.may(&access, access::Permission::Read, On::Key(&object));
    assert_eq!(
        refused,
        Err(Denied::SignedOut("ann".parse().expect("a name"))),
        "on open connections, too"
    );
    assert!(control.sign_in(&access, Credentials::Password("ann", b"second"), HERE).await.is_ok());
}

#[test]
fn a_user_has_the_rights_that_were_granted_and_no_others() {
    let access = users();
    let may = |caller: &Caller, right, bucket, key| {
        caller.may(&access, right, On::Key(&object(bucket, key))).is_ok()
    };
    assert!(may(&ann(1), access::Permission::Read, "carts", "eu/7"));
    assert!(!may(&ann(1), access::Permission::Read, "carts", "us/7"));
    assert!(!may(&ann(1), access::Permission::Read, "cartsy", "eu/7"));
    assert!(!may(&ann(1), access::Permission::Write, "carts", "eu/7"));
    assert!(!may(&Caller::Anonymous, access::Permission::Read, "carts", "eu/7"));
    assert!(may(&Caller::Operator, access::Permission::Write, "other", "k"));
}

#[test]
fn what_a_cluster_has_signed_proves_nothing_to_another() {
    let (access, pass) = (users(), Pass::User("ann".parse().expect("a name"), SecretId(2)));
    for secret in [&b"s3cret"[..], b""] {
        let text = control(secret).sign(&access, &pass);
        let session = control(secret).session(&access, text.as_bytes());
        assert_eq!(session.map(|session| session.caller), Some(ann(2)), "another node");
        assert_eq!(control(b"other").session(&access, text.as_bytes()), None);
        let forged = text.replacen(|c: char| c.is_ascii_lowercase(), "B", 1);
        assert_eq!(control(secret).session(&access, forged.as_bytes()), None);
    }
    // Without a secret, only nodes know what the key is made of.
    let text = control(b"").sign(&Access::default(), &pass);
    assert_eq!(control(b"").session(&access, text.as_bytes()), None);
}

#[test]
fn without_a_secret_no_session_is_the_operators() {
    let (control, access) = (control(b""), users());
    let text = control.sign(&access, &Pass::Operator);
    assert_eq!(control.session(&access, text.as_bytes()), None);
}

#[tokio::test]
async fn a_session_is_no_token_and_a_nodes_pass_is_no_session() {
    let (control, access) = (control(b"s3cret"), users());
    for pass in [Pass::Operator, Pass::User("ann".parse().expect("a name"), SecretId(2))] {
        let text = control.sign(&access, &pass);
        let signed_in = control.sign_in(&access, Credentials::Token(text.as_bytes()), HERE).await;
        assert_eq!(signed_in, Err(Wrong));
    }
    let text = control.sign(&access, &Pass::Node(Shown::Condition));
    assert_eq!(control.session(&access, text.as_bytes()), None);
    let signed_in = control.sign_in(&access, Credentials::Token(text.as_bytes()), HERE).await;
    assert_eq!(signed_in, Ok(Caller::Node(Shown::Condition)));
}

#[test]
fn a_sign_out_ends_its_session_and_not_the_next_one() {
    let (control, mut access) = (control(b"s3cret"), users());
    for pass in [Pass::Operator, Pass::User("ann".parse().expect("a name"), SecretId(2))] {
        let mut ended = Vec::new();
        for _ in 0..2 * access::SignOuts::MAX_SESSIONS {
            let cookie = control.sign(&access, &pass);
            let session = control.session(&access, cookie.as_bytes()).expect("a new session");
            access
                .merge(&access.sign_out_facts(&session.user(), session.id).expect("not ended yet"));
            ended.push((cookie, Caller::Session(Box::new(session))));
        }
        for (cookie, on_a_live_page) in ended {
            assert_eq!(control.session(&access, cookie.as_bytes()), None);
            assert!(on_a_live_page.is_somebody(&access).is_err());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn sign_outs_wait_only_for_those_of_the_same_user() {
    let (pace, began) = (SignOutPace::default(), Instant::now());
    for _ in 0..3 {
        pace.turn(&UserName::native()).await;
    }
    pace.turn(&UserName::operator()).await;
    assert_eq!(began.elapsed().as_secs(), 2 * sign_outs::INTERVAL.as_secs());
}

#[test]
fn a_node_shows_another_only_what_it_was_asked_for() {
    let (access, key) = (users(), object("carts", "eu/7"));
    let node = Caller::Node(Shown::copy(&key));
    assert!(node.may(&access, access::Permission::Read, On::Key(&key)).is_ok());
    assert!(
        node.may(&access, access::Permission::Read, On::Key(&object("carts", "eu/8"))).is_err()
    );
    assert!(node.may(&access, access::Permission::Monitor, On::Cluster).is_err());

    // To learn how many keys there are is not to list them.
    let (node, bucket) = (Caller::Node(Shown::Stored), key.bucket());
    assert!(node.may(&access, access::Permission::List, On::All(bucket)).is_ok());
    assert!(node.may(&access, access::Permission::List, On::Some(bucket)).is_err());
    assert!(node.may(&access, access::Permission::Read, On::Key(&key)).is_err());
}

#[test]
fn without_a_secret_nobody_is_native() {
    assert_eq!(control(b"").of_native_connection(), Caller::Anonymous);
    assert_ne!(control(b"s3cret").of_native_connection(), Caller::Anonymous);
}
