//! Restores a backup's users, so that its objects are never open to everybody.
//!
//! A cluster without users gets them before the objects. One that has users gets them last, because the user
//! who runs the restore may lose permissions.

use std::time::Duration;

use stator_client::human::name_list;
use stator_client::{
    BackupSettings, Client, ClientError, Credentials, MemberDocument, UserChanges,
};
use stator_core::access::{Access, UserName};
use stator_tool::backup::decode_users;
use stator_tool::backup::format::Backup;
use tokio::time::{Instant, sleep};

use crate::failure::Failure;

/// Writes the objects into a cluster that had no users, since the command may have no other credentials.
const TEMPORARY_USER: &str = "stator-restore.temporary";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Users {
    settings: BackupSettings,
    saved: Access,
    current: Access,
    /// The users after the restore.
    merged: Access,
}

impl Users {
    pub(super) async fn read(client: &Client, backup: &Backup) -> Result<Self, Failure> {
        let saved = Access { reset_at: None, ..decode(&backup.users)? };
        let current = decode(&client.backup_settings().await?.users.unwrap_or_default())?;
        let mut merged = current.clone();
        merged.merge(&saved);
        let settings = BackupSettings { users: Some(backup.users.clone()), versions_above: None };
        Ok(Self { settings, saved, current, merged })
    }

    /// Restores the users now if the cluster has none. Returns the credentials to continue with.
    pub(super) async fn protect(&self, client: &Client) -> Result<Option<Credentials>, Failure> {
        if self.current.users().any(|(name, _)| name.as_str() == TEMPORARY_USER) {
            // An earlier attempt may have failed because a member had missed the users.
            require_all_members(client).await?;
        }
        if self.current.is_enforced() || !self.merged.is_enforced() {
            return Ok(None);
        }
        require_all_members(client).await?;
        let grant = vec!["all:*".to_owned(), "cluster".to_owned()];
        let user = UserChanges { grant, token: true, ..UserChanges::default() };
        let token = client.add_user(TEMPORARY_USER, &user).await?.token.unwrap_or_default();
        let credentials = Credentials::Token(token);
        let client = Client::new(client.endpoint().clone().signed_in(credentials.clone()));
        let result = stator_remote::retry(|| client.set_backup_settings(&self.settings)).await;
        result.map_err(|error| Failure::from(error).with_advice("the cluster requires a sign-in now: repeat the restore with --user operator, after starting the nodes with a cluster secret if they have none"))?;
        anstream::eprintln!(
            "note: the cluster requires a sign-in from now on; to repeat this restore, use --user operator, or an administrator from the backup"
        );
        require_all_members(&client).await?;
        Ok(Some(credentials))
    }

    /// Restores the users, and removes the temporary user of this restore or an interrupted one.
    pub(super) async fn finish(&self, client: &Client) -> Result<(), Failure> {
        let has_temporary =
            client.users().await?.users.iter().any(|user| user.name == TEMPORARY_USER);
        client.set_backup_settings(&self.settings).await?;
        if has_temporary {
            match client.remove_user(TEMPORARY_USER).await {
                Err(ClientError::Problem(problem)) if problem.slug == "locked-out" => {
                    anstream::eprintln!(
                        "warning: no restored user has the cluster permission: start the nodes with a \
                     cluster secret, and run `stator user remove {TEMPORARY_USER}`"
                    );
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Names the backup's users that won't be as they were.
    pub(super) fn warning(&self) -> Option<String> {
        let permissions = |access: &Access, name: &UserName| {
            access.user(name).map(|user| (user.secrets.clone(), user.grants.clone(), user.limits))
        };
        let names = self.saved.users().map(|(name, _)| name);
        let changed: Vec<&str> = names
            .filter(|name| permissions(&self.saved, name) != permissions(&self.merged, name))
            .map(UserName::as_str)
            .collect();
        let danger = if self.merged.is_enforced() {
            ""
        } else {
            ". Without users, any client on loopback can read the objects"
        };
        (!changed.is_empty()).then(|| {
            format!(
                "these users were changed or removed since the backup, and stay so: {}{danger}",
                name_list(changed)
            )
        })
    }
}

/// Waits until each member has exchanged heartbeats since the call, since one may have failed without being suspected
/// yet. A node that misses the first users would serve anybody for a moment when it returns.
async fn require_all_members(client: &Client) -> Result<(), Failure> {
    let started = Instant::now();
    loop {
        let elapsed = started.elapsed();
        let members = client.cluster().await?.members;
        if let Some(member) = members.iter().find(|member| member.is_down()) {
            return Err(Failure::new(format!(
                "{} is down and can't get the backup's users, so no object was restored",
                member.name
            ))
            .with_advice("start it or remove it, and repeat the restore"));
        }
        // An older node reports no silence at all. A newer one omits it for a member that it has never heard.
        let is_older = members.iter().all(|member| member.silent_ms.is_none());
        let is_in_contact = |member: &MemberDocument| {
            let silence = member.silent_ms.map(Duration::from_millis);
            member.phi < MemberDocument::SILENT_PHI
                && silence.map_or(is_older, |silence| silence <= elapsed)
        };
        if members.iter().filter(|member| member.is_up() || member.is_leaving()).all(is_in_contact)
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Warns if a partial restore, which has no users, puts protected objects into a cluster without users.
pub(super) async fn partial_restore_warning(client: &Client, backup: &Backup) -> Option<String> {
    let was_protected = decode(&backup.users).ok()?.is_enforced();
    (was_protected && !client.users().await.ok()?.enforced).then(|| {
        "the backup has users, but this cluster has none, so any client on loopback can read the objects: create users, or restore everything".to_owned()
    })
}

fn decode(text: &str) -> Result<Access, Failure> {
    decode_users(text).ok_or_else(|| {
        Failure::new("the users can't be decoded")
            .with_advice("name the buckets to restore only objects")
    })
}
