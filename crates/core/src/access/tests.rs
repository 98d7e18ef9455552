use proptest::prelude::*;

use super::*;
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
        revoked: Revoked::None,
        granted: Vec::new(),
        taken: Vec::new(),
        limits: None,
    }
}

fn token(byte: u8) -> (SecretId, Secret) {
    (SecretId(byte.into()), Secret::Token([byte; 32]))
}

/// What an operator does on one node.
#[derive(Clone, Debug)]
enum Deed {
    Add(bool),
    Grant(u8),
    Take(u8),
    Token(u8),
    Revoke,
    Remove,
    LetIn,
    SignOut(u8),
    OperatorSignsOut(u8),
}

const GRANTS: [&str; 3] = ["read:carts", "read:*", "cluster"];

fn carry_out(access: &mut Access, who: &str, deed: &Deed, at: Moment) {
    let plain = change(who, false);
    let some = |which: &u8| vec![grant(GRANTS[usize::from(*which) % GRANTS.len()])];
    let news = match deed {
        Deed::Add(again) => access.changed(&UserChange { is_new: !again, ..plain }, at),
        Deed::Grant(which) => access.changed(&UserChange { granted: some(which), ..plain }, at),
        Deed::Take(which) => access.changed(&UserChange { taken: some(which), ..plain }, at),
        Deed::Token(which) => {
            access.changed(&UserChange { secret: Some(token(*which)), ..plain }, at)
        }
        Deed::Revoke => access.changed(&UserChange { revoked: Revoked::All, ..plain }, at),
        Deed::Remove => access.without(&plain.name, at),
        Deed::LetIn => Ok(Access { reset: Some(at), ..Access::default() }),
        Deed::SignOut(first) => return sign_out(access, &plain.name, *first),
        Deed::OperatorSignsOut(first) => return sign_out(access, &UserName::operator(), *first),
    };
    if let Ok(news) = news {
        access.merge(&news);
    }
}

/// Ends 20 sessions, so that two calls exceed the limit of stored sign-outs.
fn sign_out(access: &mut Access, name: &UserName, first: u8) {
    for session in (u64::from(first)..).step_by(3).take(20) {
        if let Some(news) = access.signed_out(name, SessionId(session)) {
            access.merge(&news);
        }
    }
}

fn any_deed() -> impl Strategy<Value = Deed> {
    prop_oneof![
        4 => any::<bool>().prop_map(Deed::Add),
        4 => any::<u8>().prop_map(Deed::Grant),
        2 => any::<u8>().prop_map(Deed::Take),
        2 => any::<u8>().prop_map(Deed::Token),
        1 => Just(Deed::Revoke),
        2 => Just(Deed::Remove),
        1 => Just(Deed::LetIn),
        3 => any::<u8>().prop_map(Deed::SignOut),
        2 => any::<u8>().prop_map(Deed::OperatorSignsOut),
    ]
}

prop_compose! {
    /// What three nodes know that are apart from each other. Each moment is another, as where nodes mint them.
    fn apart()(deeds in prop::collection::vec((0_usize..3, any::<bool>(), any_deed()), 0..24)) -> [Access; 3] {
        let mut nodes = [Access::default(), Access::default(), Access::default()];
        for (moment, (node, is_ann, deed)) in deeds.iter().enumerate() {
            let who = if *is_ann { "ann" } else { "native" };
            carry_out(&mut nodes[*node], who, deed, at(moment as u64 + 1));
        }
        nodes
    }
}

fn merged<'a>(all: impl IntoIterator<Item = &'a Access>) -> Access {
    all.into_iter().fold(Access::default(), |mut sum, next| {
        sum.merge(next);
        sum
    })
}

proptest! {
    #[test]
    fn the_order_of_merges_does_not_matter([a, b, c] in apart()) {
        let forth = merged([&a, &b, &c]);
        prop_assert_eq!(&forth, &merged([&c, &b, &a]));
        prop_assert_eq!(&forth, &merged([&b, &a, &c]));
        prop_assert_eq!(&forth, &merged([&a, &merged([&b, &c])]));
        prop_assert!(!forth.clone().merge(&a) && !forth.clone().merge(&forth));
        let digests = [&a, &b, &c, &forth].map(|access| (access.digest(), access));
        for ((one, left), (other, right)) in digests.iter().zip(&digests[1..]) {
            prop_assert_eq!(one == other, left == right);
        }
    }

    #[test]
    fn an_ended_session_stays_ended([a, b, c] in apart(), earliest in 0_u64..320) {
        let all = merged([&a, &b, &c]);
        for name in [name("ann"), UserName::operator()] {
            let Some(now) = all.sign_outs(&name) else { continue };
            prop_assert!(now.sessions().count() <= SignOuts::MAX_KEPT);
            let unused = (earliest..u64::MAX).map(SessionId).find(|session| !now.has_ended(*session));
            prop_assert_eq!(Some(now.first_unused(SessionId(earliest))), unused);
            let made = |access: &Access| access.user(&name).map(|user| user.made);
            for node in [&a, &b, &c].into_iter().filter(|node| made(node) == made(&all)) {
                let before = node.sign_outs(&name).expect("the same user");
                prop_assert!(before.sessions().all(|session| now.has_ended(session)));
            }
        }
    }

    #[test]
    fn what_was_taken_stays_taken([a, b, c] in apart()) {
        let all = merged([&a, &b, &c]);
        for node in [&a, &b, &c] {
            for (name, known) in &node.names {
                let now = all.user(name);
                if let (Some(removed), Some(now)) = (known.removed, now) {
                    prop_assert!(now.made > removed);
                }
                let Some((user, now)) = known.user.as_ref().zip(now) else { continue };
                let revoked = user.secrets.iter().filter(|(_, secret)| secret.is_none());
                for (id, _) in revoked.filter(|_| user.made == now.made) {
                    prop_assert_eq!(now.secrets.get(id), Some(&None));
                }
                let taken = user.grants.iter().filter(|(_, (is_granted, _))| !is_granted);
                for (grant, (_, at)) in taken.filter(|_| user.made == now.made) {
                    let (is_granted, later) = now.grants[grant];
                    prop_assert!(!is_granted || later > *at);
                }
            }
        }
    }
}

#[test]
fn a_removed_user_does_not_return_after_a_split() {
    let mut here = Access::default();
    here.merge(&here.changed(&change("ann", true), at(1)).expect("new"));
    let mut there = here.clone();
    here.merge(&here.without(&name("ann"), at(2)).expect("known"));
    let granted = vec![grant("read:*")];
    let later = UserChange { granted, secret: Some(token(1)), ..change("ann", false) };
    there.merge(&there.changed(&later, at(3)).expect("known"));
    assert!(there.knows(&name("ann")));
    there.merge(&here);
    here.merge(&there);
    assert_eq!(here, there);
    assert!(!here.knows(&name("ann")) && here.is_enforced());
    assert_eq!(here.of_token(&[1; 32]), None);
    here.merge(&here.changed(&change("ann", true), at(4)).expect("the name is free again"));
    assert_eq!(here.user(&name("ann")).expect("created again").granted().count(), 0);
}

#[test]
fn a_right_that_is_taken_does_not_return_with_another_change() {
    let mut here = Access::default();
    let granted = vec![grant("write:carts"), grant("read:carts")];
    here.merge(&here.changed(&UserChange { granted, ..change("ann", true) }, at(1)).expect("new"));
    let mut there = here.clone();
    let taken = UserChange { taken: vec![grant("write:*")], ..change("ann", false) };
    here.merge(&here.changed(&taken, at(2)).expect("granted"));
    let more = UserChange { granted: vec![grant("list:carts")], ..change("ann", false) };
    there.merge(&there.changed(&more, at(3)).expect("known"));
    here.merge(&there);
    let now: Vec<String> =
        here.user(&name("ann")).expect("known").granted().map(ToString::to_string).collect();
    assert_eq!(now, ["read:carts", "list:carts"]);
}

#[test]
fn two_nodes_can_change_the_usual_rights_of_native_at_the_same_time() {
    let mut here = Access::default();
    here.merge(&here.changed(&change("ann", true), at(1)).expect("new"));
    let mut there = here.clone();
    let taken = UserChange { taken: vec![grant("write:*")], ..change("native", false) };
    here.merge(&here.changed(&taken, at(2)).expect("native exists"));
    let more = UserChange { granted: vec![grant("cluster")], ..change("native", false) };
    there.merge(&there.changed(&more, at(3)).expect("native exists"));
    here.merge(&there);
    let now: Vec<String> = here
        .user(&UserName::native())
        .expect("changed")
        .granted()
        .map(ToString::to_string)
        .collect();
    assert_eq!(now, ["read:*", "delete:*", "list:*", "monitor", "cluster"]);
}

#[test]
fn impossible_changes_are_refused() {
    let mut access = Access::default();
    let refused = |access: &Access, change: &UserChange| {
        access.changed(change, at(9)).expect_err("impossible").to_string()
    };
    assert!(refused(&access, &change("ann", false)).contains("there is no user ann"));
    let granted = vec![grant("read:*")];
    access.merge(
        &access.changed(&UserChange { granted, ..change("ann", true) }, at(1)).expect("new"),
    );
    assert!(refused(&access, &change("ann", true)).contains("a user ann already"));
    let taken = |text| UserChange { taken: vec![grant(text)], ..change("ann", false) };
    assert!(refused(&access, &taken("read:carts")).contains("of which read:carts is a part"));
    assert!(refused(&access, &taken("write:*")).contains("has no right write:*"));
    let revoked = UserChange { revoked: Revoked::These(vec![SecretId(7)]), ..change("ann", false) };
    assert!(refused(&access, &revoked).contains("no password or token 0000000000000007"));
}

#[test]
fn clients_with_the_client_key_keep_their_rights_until_somebody_takes_them() {
    let mut access = Access::default();
    assert!(!access.is_enforced());
    access.merge(&access.changed(&change("ann", true), at(1)).expect("new"));
    let (native, key) = (UserName::native(), ObjectKey::named("b", "k").expect("a name"));
    assert!(access.allows(&native, Right::Write, &key));
    assert!(!access.allows_of_cluster(&native, Right::Cluster));
    let taken = UserChange { taken: vec![grant("write:*")], ..change("native", false) };
    access.merge(&access.changed(&taken, at(2)).expect("native exists"));
    assert!(
        !access.allows(&native, Right::Write, &key) && access.allows(&native, Right::Read, &key)
    );
    access.merge(&access.without(&native, at(3)).expect("native exists"));
    assert!(!access.allows(&native, Right::Read, &key));
}

#[test]
fn the_right_to_change_the_cluster_includes_that_to_watch_it() {
    let mut access = Access::default();
    let granted = vec![grant("cluster")];
    access.merge(
        &access.changed(&UserChange { granted, ..change("ann", true) }, at(1)).expect("new"),
    );
    assert!(access.allows_of_cluster(&name("ann"), Right::Monitor));
    assert!(!access.allows_of_cluster(&name("ann"), Right::Admin));
}

#[test]
fn names_can_be_written_in_urls_and_headers() {
    for good in ["ann", "cart-service@eu", "a.b_c", "7"] {
        assert_eq!(name(good).as_str(), good);
    }
    for bad in ["", "-ann", "a:b", "a b", "é", &"x".repeat(65)] {
        assert_eq!(bad.parse::<UserName>(), Err(InvalidName), "{bad:?}");
    }
}

fn with_right(right: &str) -> Access {
    let change = UserChange { granted: vec![grant(right)], ..change("ann", true) };
    Access::default().changed(&change, at(1)).expect("new")
}

#[test]
fn backup_lies_between_monitor_and_cluster() {
    let allowed = |right| {
        let access = with_right(right);
        let is_allowed = |right: &Right| access.allows_of_cluster(&name("ann"), *right);
        Right::ALL.into_iter().filter(is_allowed).collect::<Vec<_>>()
    };
    assert_eq!(allowed("monitor"), [Right::Monitor]);
    assert_eq!(allowed("backup"), [Right::Monitor, Right::Backup]);
    assert_eq!(allowed("cluster"), [Right::Monitor, Right::Backup, Right::Cluster]);
}

#[test]
fn backup_has_the_digest_that_older_versions_compute() {
    assert_eq!(with_right("backup").digest(), with_right("monitor").digest());
    assert!(Right::Monitor < Right::Backup && Right::Backup < Right::Cluster);
}
