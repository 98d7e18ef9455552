use proptest::prelude::*;

use super::*;
use crate::identity::NodeId;
use crate::time::WallTime;

fn at(millis: u64) -> Moment {
    (Stamp::at(WallTime::from_millis(millis)), NodeId::new(millis % 3))
}

fn name(text: &str) -> UserName {
    text.parse().expect("a name")
}

fn grant(text: &str) -> Grant {
    Grant::parse(text).expect("a grant").swap_remove(0)
}

fn change(user: &str, is_new: bool) -> UserChange {
    UserChange {
        name: name(user),
        is_new,
        secret: None,
        revoked_secrets: Revocation::None,
        added_grants: Vec::new(),
        revoked_grants: Vec::new(),
        limits: Vec::new(),
    }
}

fn token(byte: u8) -> (SecretId, Secret) {
    (SecretId(byte.into()), Secret::Token([byte; 32]))
}

/// An operator's action on one node.
#[derive(Clone, Debug)]
enum Action {
    Add(bool),
    Grant(u8),
    RevokeGrant(u8),
    Token(u8),
    RevokeSecrets,
    Remove,
    Reset,
    SignOut(u8),
    OperatorSignOut(u8),
}

const GRANTS: [&str; 3] = ["read:carts", "read:*", "cluster"];

fn apply(access: &mut Access, user: &str, action: &Action, at: Moment) {
    let base = change(user, false);
    let grants = |index: &u8| vec![grant(GRANTS[usize::from(*index) % GRANTS.len()])];
    let facts = match action {
        Action::Add(exists) => access.change_facts(&UserChange { is_new: !exists, ..base }, at),
        Action::Grant(index) => {
            access.change_facts(&UserChange { added_grants: grants(index), ..base }, at)
        }
        Action::RevokeGrant(index) => {
            access.change_facts(&UserChange { revoked_grants: grants(index), ..base }, at)
        }
        Action::Token(index) => {
            access.change_facts(&UserChange { secret: Some(token(*index)), ..base }, at)
        }
        Action::RevokeSecrets => {
            access.change_facts(&UserChange { revoked_secrets: Revocation::All, ..base }, at)
        }
        Action::Remove => access.removal_facts(&base.name, at),
        Action::Reset => Ok(Access { reset_at: Some(at), ..Access::default() }),
        Action::SignOut(first) => return sign_out(access, &base.name, *first),
        Action::OperatorSignOut(first) => return sign_out(access, &UserName::operator(), *first),
    };
    if let Ok(facts) = facts {
        access.merge(&facts);
    }
}

/// Ends 20 sessions, so that two calls exceed the limit of stored sign-outs.
fn sign_out(access: &mut Access, name: &UserName, first: u8) {
    for session in (u64::from(first)..).step_by(3).take(20) {
        if let Some(facts) = access.sign_out_facts(name, SessionId(session)) {
            access.merge(&facts);
        }
    }
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => any::<bool>().prop_map(Action::Add),
        4 => any::<u8>().prop_map(Action::Grant),
        2 => any::<u8>().prop_map(Action::RevokeGrant),
        2 => any::<u8>().prop_map(Action::Token),
        1 => Just(Action::RevokeSecrets),
        2 => Just(Action::Remove),
        1 => Just(Action::Reset),
        3 => any::<u8>().prop_map(Action::SignOut),
        2 => any::<u8>().prop_map(Action::OperatorSignOut),
    ]
}

prop_compose! {
    /// The states of three partitioned nodes. All moments are distinct, as they are on real nodes.
    fn diverged_states()(actions in prop::collection::vec((0_usize..3, any::<bool>(), any_action()), 0..24)) -> [Access; 3] {
        let mut nodes = [Access::default(), Access::default(), Access::default()];
        for (moment, (node, is_ann, action)) in actions.iter().enumerate() {
            let user = if *is_ann { "ann" } else { "native" };
            apply(&mut nodes[*node], user, action, at(moment as u64 + 1));
        }
        nodes
    }
}

fn merged<'a>(states: impl IntoIterator<Item = &'a Access>) -> Access {
    states.into_iter().fold(Access::default(), |mut result, next| {
        result.merge(next);
        result
    })
}

proptest! {
    #[test]
    fn merge_is_order_independent([a, b, c] in diverged_states()) {
        let expected = merged([&a, &b, &c]);
        prop_assert_eq!(&expected, &merged([&c, &b, &a]));
        prop_assert_eq!(&expected, &merged([&b, &a, &c]));
        prop_assert_eq!(&expected, &merged([&a, &merged([&b, &c])]));
        prop_assert!(!expected.clone().merge(&a) && !expected.clone().merge(&expected));
        let digests = [&a, &b, &c, &expected].map(|access| (access.digest(), access));
        for ((left_digest, left), (right_digest, right)) in digests.iter().zip(&digests[1..]) {
            prop_assert_eq!(left_digest == right_digest, left == right);
        }
    }

    #[test]
    fn ended_session_stays_ended([a, b, c] in diverged_states(), earliest in 0_u64..320) {
        let combined = merged([&a, &b, &c]);
        for name in [name("ann"), UserName::operator()] {
            let Some(current) = combined.sign_outs(&name) else { continue };
            prop_assert!(current.sessions().count() <= SignOuts::MAX_SESSIONS);
            let unused = (earliest..u64::MAX).map(SessionId).find(|session| !current.has_ended(*session));
            prop_assert_eq!(Some(current.first_unused(SessionId(earliest))), unused);
            let created_at = |access: &Access| access.user(&name).map(|user| user.created_at);
            for node in [&a, &b, &c].into_iter().filter(|node| created_at(node) == created_at(&combined)) {
                let before = node.sign_outs(&name).expect("the same user");
                prop_assert!(before.sessions().all(|session| current.has_ended(session)));
            }
        }
    }

    #[test]
    fn revocations_survive_merge([a, b, c] in diverged_states()) {
        let combined = merged([&a, &b, &c]);
        for node in [&a, &b, &c] {
            for (name, entry) in &node.names {
                let current = combined.user(name);
                if let (Some(removed), Some(current)) = (entry.removed_at, current) {
                    prop_assert!(current.created_at > removed);
                }
                let Some((user, current)) = entry.user.as_ref().zip(current) else { continue };
                let revoked = user.secrets.iter().filter(|(_, secret)| secret.is_none());
                for (id, _) in revoked.filter(|_| user.created_at == current.created_at) {
                    prop_assert_eq!(current.secrets.get(id), Some(&None));
                }
                let revoked_grants = user.grants.iter().filter(|(_, (is_granted, _))| !is_granted);
                for (grant, (_, at)) in revoked_grants.filter(|_| user.created_at == current.created_at) {
                    let (is_granted, changed_at) = current.grants[grant];
                    prop_assert!(!is_granted || changed_at > *at);
                }
            }
        }
    }
}

#[test]
fn removed_user_stays_removed_after_split() {
    let mut local = Access::default();
    local.merge(&local.change_facts(&change("ann", true), at(1)).expect("new"));
    let mut remote = local.clone();
    local.merge(&local.removal_facts(&name("ann"), at(2)).expect("known"));
    let added_grants = vec![grant("read:*")];
    let later_change = UserChange { added_grants, secret: Some(token(1)), ..change("ann", false) };
    remote.merge(&remote.change_facts(&later_change, at(3)).expect("known"));
    assert!(remote.has_user(&name("ann")));
    remote.merge(&local);
    local.merge(&remote);
    assert_eq!(local, remote);
    assert!(!local.has_user(&name("ann")) && local.is_enforced());
    assert_eq!(local.find_by_token(&[1; 32]), None);
    local.merge(&local.change_facts(&change("ann", true), at(4)).expect("the name is free again"));
    assert_eq!(local.user(&name("ann")).expect("created again").active_grants().count(), 0);
}

#[test]
fn concurrent_change_does_not_restore_revoked_grant() {
    let mut local = Access::default();
    let added_grants = vec![grant("write:carts"), grant("read:carts")];
    local.merge(
        &local
            .change_facts(&UserChange { added_grants, ..change("ann", true) }, at(1))
            .expect("new"),
    );
    let mut remote = local.clone();
    let revocation = UserChange { revoked_grants: vec![grant("write:*")], ..change("ann", false) };
    local.merge(&local.change_facts(&revocation, at(2)).expect("granted"));
    let addition = UserChange { added_grants: vec![grant("list:carts")], ..change("ann", false) };
    remote.merge(&remote.change_facts(&addition, at(3)).expect("known"));
    local.merge(&remote);
    let current: Vec<String> =
        local.user(&name("ann")).expect("known").active_grants().map(ToString::to_string).collect();
    assert_eq!(current, ["read:carts", "list:carts"]);
}

#[test]
fn concurrent_changes_to_default_native_merge() {
    let mut local = Access::default();
    local.merge(&local.change_facts(&change("ann", true), at(1)).expect("new"));
    let mut remote = local.clone();
    let revocation =
        UserChange { revoked_grants: vec![grant("write:*")], ..change("native", false) };
    local.merge(&local.change_facts(&revocation, at(2)).expect("native exists"));
    let addition = UserChange { added_grants: vec![grant("cluster")], ..change("native", false) };
    remote.merge(&remote.change_facts(&addition, at(3)).expect("native exists"));
    local.merge(&remote);
    let current: Vec<String> = local
        .user(&UserName::native())
        .expect("changed")
        .active_grants()
        .map(ToString::to_string)
        .collect();
    assert_eq!(current, ["read:*", "delete:*", "list:*", "monitor", "cluster"]);
}

#[test]
fn impossible_changes_are_refused() {
    let mut access = Access::default();
    let error = |access: &Access, change: &UserChange| {
        access.change_facts(change, at(9)).expect_err("impossible").to_string()
    };
    assert!(error(&access, &change("ann", false)).contains("there is no user ann"));
    let added_grants = vec![grant("read:*")];
    access.merge(
        &access
            .change_facts(&UserChange { added_grants, ..change("ann", true) }, at(1))
            .expect("new"),
    );
    assert!(error(&access, &change("ann", true)).contains("a user ann already"));
    let revocation =
        |text| UserChange { revoked_grants: vec![grant(text)], ..change("ann", false) };
    assert!(error(&access, &revocation("read:carts")).contains("which includes read:carts"));
    assert!(error(&access, &revocation("write:*")).contains("has no permission write:*"));
    let revoked =
        UserChange { revoked_secrets: Revocation::Ids(vec![SecretId(7)]), ..change("ann", false) };
    assert!(error(&access, &revoked).contains("no password or token 0000000000000007"));
}

#[test]
fn native_keeps_default_permissions_until_revoked() {
    let mut access = Access::default();
    assert!(!access.is_enforced());
    access.merge(&access.change_facts(&change("ann", true), at(1)).expect("new"));
    let (native, key) = (UserName::native(), ObjectKey::from_names("b", "k").expect("a name"));
    assert!(access.allows(&native, Permission::Write, &key));
    assert!(!access.allows_on_cluster(&native, Permission::Cluster));
    let revocation =
        UserChange { revoked_grants: vec![grant("write:*")], ..change("native", false) };
    access.merge(&access.change_facts(&revocation, at(2)).expect("native exists"));
    assert!(
        !access.allows(&native, Permission::Write, &key)
            && access.allows(&native, Permission::Read, &key)
    );
    access.merge(&access.removal_facts(&native, at(3)).expect("native exists"));
    assert!(!access.allows(&native, Permission::Read, &key));
}

#[test]
fn cluster_permission_includes_monitor() {
    let mut access = Access::default();
    let added_grants = vec![grant("cluster")];
    access.merge(
        &access
            .change_facts(&UserChange { added_grants, ..change("ann", true) }, at(1))
            .expect("new"),
    );
    assert!(access.allows_on_cluster(&name("ann"), Permission::Monitor));
    assert!(!access.allows_on_cluster(&name("ann"), Permission::Admin));
}

#[test]
fn user_names_are_safe_in_urls_and_headers() {
    for good in ["ann", "cart-service@eu", "a.b_c", "7"] {
        assert_eq!(name(good).as_str(), good);
    }
    for bad in ["", "-ann", "a:b", "a b", "é", &"x".repeat(65)] {
        assert_eq!(bad.parse::<UserName>(), Err(InvalidName), "{bad:?}");
    }
}

fn with_permission(permission: &str) -> Access {
    let change = UserChange { added_grants: vec![grant(permission)], ..change("ann", true) };
    Access::default().change_facts(&change, at(1)).expect("new")
}

#[test]
fn backup_lies_between_monitor_and_cluster() {
    let allowed = |permission| {
        let access = with_permission(permission);
        let is_allowed =
            |permission: &Permission| access.allows_on_cluster(&name("ann"), *permission);
        Permission::ALL.into_iter().filter(is_allowed).collect::<Vec<_>>()
    };
    assert_eq!(allowed("monitor"), [Permission::Monitor]);
    assert_eq!(allowed("backup"), [Permission::Monitor, Permission::Backup]);
    assert_eq!(allowed("cluster"), [Permission::Monitor, Permission::Backup, Permission::Cluster]);
}

#[test]
fn backup_digest_matches_older_versions() {
    assert_eq!(with_permission("backup").digest(), with_permission("monitor").digest());
    assert!(Permission::Monitor < Permission::Backup && Permission::Backup < Permission::Cluster);
}
