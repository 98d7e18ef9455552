//! Intent files, which coordinate concurrent backups and prunes (decision 28).
//!
//! Each side writes its own intent before reading the other side's. So if a backup and a prune refer to the
//! same pack, at least one sees the other. An intent lists pack names, one per line.

use std::collections::BTreeSet;

use bytes::Bytes;
use stator_tool::backup::format::Time;
use stator_tool::failure::Failure;

use super::Target;
use crate::seal::random;

/// Holds the intents of backups that are about to be published.
const CLAIMS_DIR: &str = "claims";
/// Holds prune intents, which list the packs that a prune may delete.
const DELETING_DIR: &str = "deleting";
/// Holds an empty file for each backup whose claim was revoked. Such backups are never listed.
pub(super) const REVOKED_DIR: &str = "revoked";

/// The path of an intent file.
pub(crate) struct Intent(String);

/// A backup's intent.
pub(crate) struct Claim {
    pub(crate) time: Time,
    pub(crate) intent: Intent,
}

impl Target {
    /// Announces that the backup taken at `time` needs `packs`.
    pub(crate) async fn claim(
        &self,
        time: Time,
        packs: &BTreeSet<String>,
    ) -> Result<Intent, Failure> {
        self.announce(format!("{CLAIMS_DIR}/{time}."), packs).await
    }

    /// Announces that these packs may be deleted.
    pub(crate) async fn condemn(&self, packs: &BTreeSet<String>) -> Result<Intent, Failure> {
        self.announce(format!("{DELETING_DIR}/"), packs).await
    }

    async fn announce(&self, prefix: String, packs: &BTreeSet<String>) -> Result<Intent, Failure> {
        let id = u64::from_be_bytes(random().map_err(Failure::new)?);
        let name = format!("{prefix}{id:016x}");
        let text: String = packs.iter().flat_map(|pack| [pack, "\n"]).collect();
        self.store.write(&name, text.into()).await?;
        Ok(Intent(name))
    }

    /// Deletes the intent of a finished backup or prune.
    pub(crate) async fn withdraw(&self, intent: Intent) -> Result<(), Failure> {
        self.store.delete(&intent.0).await
    }

    /// Releases the packs claimed by a backup that may be stalled or dead. If the backup resumes, it won't be
    /// listed.
    pub(crate) async fn revoke(&self, claim: Claim) -> Result<(), Failure> {
        self.store.write(&format!("{REVOKED_DIR}/{}", claim.time), Bytes::new()).await?;
        self.withdraw(claim.intent).await
    }

    pub(crate) async fn claims(&self) -> Result<Vec<Claim>, Failure> {
        let claim = |name: &str| {
            let time = Time::from_file_name(name.split_once('.')?.0)?;
            Some(Claim { time, intent: Intent(format!("{CLAIMS_DIR}/{name}")) })
        };
        Ok(self.store.list(CLAIMS_DIR).await?.iter().filter_map(|file| claim(&file.name)).collect())
    }

    /// The packs that backups have claimed.
    pub(crate) async fn claimed_packs(&self) -> Result<BTreeSet<String>, Failure> {
        self.read_intents(self.claims().await?.into_iter().map(|claim| claim.intent).collect())
            .await
    }

    /// The packs marked for deletion, which backups must not start using.
    pub(crate) async fn condemned_packs(&self) -> Result<BTreeSet<String>, Failure> {
        let files = self.store.list(DELETING_DIR).await?;
        let intents = files.iter().map(|file| Intent(format!("{DELETING_DIR}/{}", file.name)));
        self.read_intents(intents.collect()).await
    }

    async fn read_intents(&self, intents: Vec<Intent>) -> Result<BTreeSet<String>, Failure> {
        let mut packs = BTreeSet::new();
        for Intent(name) in intents {
            let text = self.store.read(&name).await?.unwrap_or_default();
            packs.extend(String::from_utf8_lossy(&text).lines().map(str::to_owned));
        }
        Ok(packs)
    }
}
