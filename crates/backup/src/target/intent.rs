//! How backups and prunes tell each other what they are about to do (decision 28).
//!
//! Each writes its own intent, and then reads those of the other kind. So of a backup and a prune that name the same
//! pack, at least one sees the other. An intent has the names of packs, one per line.

use std::collections::BTreeSet;

use bytes::Bytes;
use stator_tool::failure::Failure;

use super::Target;
use crate::format::Time;
use crate::seal::random;

/// The packs of backups that are about to be listed.
const CLAIMS: &str = "claims";
/// The packs that prunes may be about to delete.
const DELETING: &str = "deleting";
/// Empty files, named after backups whose claims no longer count. They are never listed.
pub(super) const REVOKED: &str = "revoked";

/// The file of an intent.
pub(crate) struct Intent(String);

/// A backup's intent.
pub(crate) struct Claim {
    pub(crate) time: Time,
    pub(crate) intent: Intent,
}

impl Target {
    /// Announces that the backup of this time needs these packs.
    pub(crate) async fn claim(
        &self,
        time: Time,
        packs: &BTreeSet<String>,
    ) -> Result<Intent, Failure> {
        self.announce(format!("{CLAIMS}/{time}."), packs).await
    }

    /// Announces that these packs may be deleted.
    pub(crate) async fn condemn(&self, packs: &BTreeSet<String>) -> Result<Intent, Failure> {
        self.announce(format!("{DELETING}/"), packs).await
    }

    async fn announce(&self, prefix: String, packs: &BTreeSet<String>) -> Result<Intent, Failure> {
        let id = u64::from_be_bytes(random().map_err(Failure::new)?);
        let name = format!("{prefix}{id:016x}");
        let text: String = packs.iter().flat_map(|pack| [pack, "\n"]).collect();
        self.store.write(&name, text.into()).await?;
        Ok(Intent(name))
    }

    /// Deletes an intent whose author has finished.
    pub(crate) async fn withdraw(&self, intent: Intent) -> Result<(), Failure> {
        self.store.delete(&intent.0).await
    }

    /// Frees the packs of a backup that may be stalled or dead. If it goes on, it is not listed.
    pub(crate) async fn revoke(&self, claim: Claim) -> Result<(), Failure> {
        self.store.write(&format!("{REVOKED}/{}", claim.time), Bytes::new()).await?;
        self.withdraw(claim.intent).await
    }

    pub(crate) async fn claims(&self) -> Result<Vec<Claim>, Failure> {
        let claim = |name: &str| {
            let time = Time::of_file(name.split_once('.')?.0)?;
            Some(Claim { time, intent: Intent(format!("{CLAIMS}/{name}")) })
        };
        Ok(self.store.list(CLAIMS).await?.iter().filter_map(|file| claim(&file.name)).collect())
    }

    /// The packs that backups have claimed.
    pub(crate) async fn claimed(&self) -> Result<BTreeSet<String>, Failure> {
        self.packs_of(self.claims().await?.into_iter().map(|claim| claim.intent).collect()).await
    }

    /// The packs that no backup may begin to use.
    pub(crate) async fn condemned(&self) -> Result<BTreeSet<String>, Failure> {
        let files = self.store.list(DELETING).await?;
        let intents = files.iter().map(|file| Intent(format!("{DELETING}/{}", file.name)));
        self.packs_of(intents.collect()).await
    }

    async fn packs_of(&self, intents: Vec<Intent>) -> Result<BTreeSet<String>, Failure> {
        let mut packs = BTreeSet::new();
        for Intent(name) in intents {
            let text = self.store.read(&name).await?.unwrap_or_default();
            packs.extend(String::from_utf8_lossy(&text).lines().map(str::to_owned));
        }
        Ok(packs)
    }
}
