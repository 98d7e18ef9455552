//! Operators create, change and remove users on all sides of network splits. Tokens are never reissued, so a
//! node that has seen one revoked must never accept it again.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_core::access::{
    Access, Grant, LimitChange, Permission, Revocation, Scope as Keys, Secret, SecretId,
    UserChange, UserName,
};
use stator_core::membership::admin::AdminRequest;

use super::World;
use crate::event::{Event, OperatorAction};
use crate::rng::Rng;

const NAMES: [&str; 3] = ["ann", "bob", "native"];
/// The mean delay between user changes.
const CHANGE_INTERVAL: Duration = Duration::from_secs(3);

/// Generates user changes, and tracks the tokens that each node accepts.
#[derive(Clone, Debug)]
pub(super) struct Users {
    rng: Rng,
    tokens: u32,
    /// The tokens that each node has ever accepted.
    accepted: BTreeSet<(usize, u32)>,
    /// The tokens that each node accepted and later revoked.
    revoked: BTreeSet<(usize, u32)>,
}

fn secret(token: u32) -> Secret {
    let mut digest = [0; 32];
    digest[..4].copy_from_slice(&token.to_be_bytes());
    Secret::Token(digest)
}

fn token_of(secret: &Secret) -> Option<u32> {
    match secret {
        Secret::Token([a, b, c, d, ..]) => Some(u32::from_be_bytes([*a, *b, *c, *d])),
        Secret::Password(_) => None,
    }
}

impl Users {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, tokens: 0, accepted: BTreeSet::new(), revoked: BTreeSet::new() }
    }

    /// Generates the next operator request.
    fn request(&mut self) -> AdminRequest {
        let name: UserName = self.rng.pick(&NAMES).parse().expect("a name");
        let grant = Grant { permission: *self.rng.pick(&Permission::ALL), scope: Keys::Everything };
        let mut change = UserChange {
            name,
            is_new: false,
            secret: None,
            revoked_secrets: Revocation::None,
            added_grants: Vec::new(),
            revoked_grants: Vec::new(),
            limits: Vec::new(),
        };
        match self.rng.below(10) {
            0 | 1 => return AdminRequest::RemoveUser(change.name),
            2 if self.rng.below(4) == 0 => return AdminRequest::ResetAccess,
            2..=4 => change.is_new = true,
            5 => change.revoked_secrets = Revocation::All,
            6 => change.revoked_grants.push(grant.clone()),
            7 => change.limits = vec![LimitChange::Requests(Some(self.tokens))],
            _ => {}
        }
        if change.revoked_grants.is_empty() {
            change.added_grants.push(grant);
        }
        self.tokens += 1;
        change.secret = Some((SecretId(self.tokens.into()), secret(self.tokens)));
        AdminRequest::ChangeUser(Box::new(change))
    }

    /// Records the tokens that a node now accepts, and returns any that it had revoked.
    fn observe(&mut self, node: usize, access: &Access) -> Vec<u32> {
        let secrets = access.users().flat_map(|(_, user)| user.secrets.values().flatten());
        let current: BTreeSet<(usize, u32)> =
            secrets.filter_map(token_of).map(|token| (node, token)).collect();
        let node_range = (node, 0)..=(node, u32::MAX);
        let newly_revoked: Vec<_> = self
            .accepted
            .range(node_range)
            .filter(|entry| !current.contains(entry))
            .copied()
            .collect();
        self.revoked.extend(newly_revoked);
        let resurrected = current.intersection(&self.revoked).map(|&(_, token)| token).collect();
        self.accepted.extend(current);
        resurrected
    }
}

impl World {
    pub(super) fn schedule_user_change(&mut self) {
        if let Some(users) = &mut self.users {
            let delay = users.rng.exponential(CHANGE_INTERVAL);
            self.schedule(delay, Event::Operate(OperatorAction::ChangeUsers));
        }
    }

    /// Changes a user through a random running node.
    pub(super) fn change_users(&mut self) {
        if self.healing {
            return;
        }
        let running: Vec<usize> =
            self.live_members().into_iter().filter(|&node| self.nodes[node].is_up()).collect();
        let Some(users) = &mut self.users else { return };
        if !running.is_empty() {
            let (via, request) = (*users.rng.pick(&running), users.request());
            self.send_admin_request(via, request);
        }
        self.schedule_user_change();
    }

    /// Checks that a node accepts no token that it had revoked.
    pub(super) fn check_users(&mut self, node: usize, access: &Access) {
        let Some(users) = &mut self.users else { return };
        for token in users.observe(node, access) {
            self.report_violation(node, &format!("accepts the revoked token {token} again"));
        }
    }

    /// Lists the nodes whose users differ from the first node's.
    pub(super) fn divergent_users(&self) -> Vec<String> {
        if self.users.is_none() {
            return Vec::new();
        }
        let mut views = self
            .nodes
            .iter()
            .filter(|node| node.is_up())
            .filter_map(|node| Some((node.index, &self.view_of(node.index)?.access)));
        let Some((_, first)) = views.next() else { return Vec::new() };
        let others = views.filter(|(_, access)| *access != first);
        others.map(|(index, _)| format!("n{} has different users", index + 1)).collect()
    }
}
