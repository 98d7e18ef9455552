//! Operators who create, change and remove users on all sides of network splits. A node that has refused a token must
//! refuse it from then on: operators never give the same token twice.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_core::access::{
    Access, Grant, Limits, Permission, Revocation, Scope as Keys, Secret, SecretId, UserChange,
    UserName,
};
use stator_core::membership::admin::AdminRequest;

use super::World;
use crate::draw::Draw;
use crate::event::{Act, Event};

const NAMES: [&str; 3] = ["ann", "bob", "native"];
/// How long operators rest on average.
const REST: Duration = Duration::from_secs(3);

/// The users' operators, and what nodes have refused.
#[derive(Clone, Debug)]
pub(super) struct Users {
    draw: Draw,
    tokens: u32,
    /// Tokens that each node has let in, and those that it has refused afterwards.
    let_in: BTreeSet<(usize, u32)>,
    refused: BTreeSet<(usize, u32)>,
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
    pub(super) fn new(draw: Draw) -> Self {
        Self { draw, tokens: 0, let_in: BTreeSet::new(), refused: BTreeSet::new() }
    }

    /// The next request of an operator.
    fn request(&mut self) -> AdminRequest {
        let name: UserName = self.draw.pick(&NAMES).parse().expect("a name");
        let granted =
            Grant { permission: *self.draw.pick(&Permission::ALL), scope: Keys::Everything };
        let mut change = UserChange {
            name,
            is_new: false,
            secret: None,
            revoked_secrets: Revocation::None,
            added_grants: Vec::new(),
            revoked_grants: Vec::new(),
            limits: None,
        };
        match self.draw.below(10) {
            0 | 1 => return AdminRequest::RemoveUser(change.name),
            2 if self.draw.below(4) == 0 => return AdminRequest::ResetAccess,
            2..=4 => change.is_new = true,
            5 => change.revoked_secrets = Revocation::All,
            6 => change.revoked_grants.push(granted.clone()),
            7 => change.limits = Some(Limits { requests: Some(self.tokens), ..Limits::default() }),
            _ => {}
        }
        if change.revoked_grants.is_empty() {
            change.added_grants.push(granted);
        }
        self.tokens += 1;
        change.secret = Some((SecretId(self.tokens.into()), secret(self.tokens)));
        AdminRequest::ChangeUser(Box::new(change))
    }

    /// Takes what a node lets in now. Returns tokens that it had refused before.
    fn look(&mut self, node: usize, access: &Access) -> Vec<u32> {
        let secrets = access.users().flat_map(|(_, user)| user.secrets.values().flatten());
        let now: BTreeSet<(usize, u32)> =
            secrets.filter_map(token_of).map(|token| (node, token)).collect();
        let here = (node, 0)..=(node, u32::MAX);
        let ended: Vec<_> =
            self.let_in.range(here).filter(|own| !now.contains(own)).copied().collect();
        self.refused.extend(ended);
        let again = now.intersection(&self.refused).map(|&(_, token)| token).collect();
        self.let_in.extend(now);
        again
    }
}

impl World {
    pub(super) fn begin_users(&mut self) {
        if let Some(users) = &mut self.users {
            let rest = users.draw.wait(REST);
            self.after(rest, Event::Operate(Act::ChangeUsers));
        }
    }

    /// An operator changes a user at any node that answers.
    pub(super) fn change_users(&mut self) {
        if self.healing {
            return;
        }
        let up: Vec<usize> =
            self.living_members().into_iter().filter(|&node| self.nodes[node].is_up()).collect();
        let Some(users) = &mut self.users else { return };
        if !up.is_empty() {
            let (through, request) = (*users.draw.pick(&up), users.request());
            self.ask(through, request);
        }
        self.begin_users();
    }

    /// Checks whom a node lets in from now on.
    pub(super) fn note_users(&mut self, node: usize, access: &Access) {
        let Some(users) = &mut self.users else { return };
        for token in users.look(node, access) {
            self.amiss(node, &format!("lets the revoked token {token} in again"));
        }
    }

    /// Nodes that know other users than the first.
    pub(super) fn users_unrest(&self) -> Vec<String> {
        if self.users.is_none() {
            return Vec::new();
        }
        let mut known = self
            .nodes
            .iter()
            .filter(|node| node.is_up())
            .filter_map(|node| Some((node.place, &self.view_of(node.place)?.access)));
        let Some((_, first)) = known.next() else { return Vec::new() };
        let others = known.filter(|(_, access)| *access != first);
        others.map(|(place, _)| format!("n{} knows other users", place + 1)).collect()
    }
}
