//! Copies one bucket to another through the change feed, so that concurrent writes are included.
//!
//! The copy works in passes. Each applies all changes from before its start, so the lag is the time since the
//! last complete pass began, and one more pass drains the copy.

mod decision;
mod journal;
mod session;
mod target;
mod tokens;

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use stator_client::BucketSettings;
use stator_core::access::{Access, Permission, UserName};
use stator_core::object::BucketName;
use stator_core::time::Instant;

use self::session::Session;
use crate::backup::decode_users;
use crate::bucket::{Bucket, settings};
use crate::cluster::Remote;
use crate::failure::Failure;
use crate::import::Totals;
use crate::keys::format_key;
use crate::progress::Progress;
use crate::repairs;

const PASS_INTERVAL: Duration = Duration::from_millis(250);
const LAG_REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub use self::journal::{JournalFile, io_failure};
pub use self::session::{BucketCopy, OpenJournal};

impl BucketCopy {
    /// Creates the target with the source's properties plus `changes`. An existing target only gets
    /// `changes`.
    pub async fn prepare(&self, changes: BucketSettings) -> Result<(), Failure> {
        // Listing makes the node discover buckets that were just created on other nodes.
        self.client.buckets().await?;
        let source = Bucket::fetch(&self.client, &self.source).await?;
        if !source.exists() {
            return Err(Failure::usage(format!("there is no bucket {}", format_key(&self.source)))
                .with_advice("see all with `stator bucket list`"));
        }
        self.client.retry(|| self.client.record_restore()).await?;
        let mut settings = BucketSettings::new();
        if !Bucket::fetch(&self.client, &self.target).await?.exists() {
            settings = source.overrides(&Bucket::defaults(&self.client).await?);
            settings::drop_inapplicable(&self.target, &mut settings);
        }
        let settings = settings::inherit(settings, &changes);
        if !settings.is_empty() {
            self.client.retry(|| self.client.set_bucket(&self.target, &settings)).await?;
        }
        Ok(())
    }

    /// The users who may do something with the source that they may not do with the target. `None` if the users can't be read.
    pub async fn locked_out_users(&self) -> Option<Vec<String>> {
        let access =
            decode_users(&self.client.backup_settings().await.ok()?.users.unwrap_or_default())?;
        let [source, target] =
            [&self.source, &self.target].map(|name| BucketName::new(name.clone()).ok());
        let (source, target) = source.zip(target)?;
        let loses = |user: &UserName, permission| {
            let lacks = |allows: fn(&Access, &UserName, Permission, &BucketName) -> bool| {
                allows(&access, user, permission, &source)
                    && !allows(&access, user, permission, &target)
            };
            lacks(Access::allows_any) || lacks(Access::allows_all)
        };
        let on_keys = [Permission::Read, Permission::Write, Permission::Delete, Permission::List];
        let users = access.users().map(|(user, _)| user);
        let locked_out =
            users.filter(|user| on_keys.into_iter().any(|permission| loses(user, permission)));
        Some(locked_out.map(ToString::to_string).collect())
    }

    /// Copies until the target has all changes from before the call or, if the copy follows, from before `stop`.
    pub async fn run(
        &self,
        stop: impl Future<Output = ()>,
        totals: &mut Totals,
        progress: &impl Progress,
    ) -> Result<(), Failure> {
        let (mut stop, complete_until) = (pin!(stop), Cell::new(None));
        let copy = async {
            let mut session = Session::start(self, totals, progress).await?;
            let mut is_last = !self.follow;
            loop {
                let (started, is_first) = (self.client.instant(), complete_until.get().is_none());
                let regions = if is_last && !self.skip_repairs {
                    repairs::wait_for_regions(&self.client, progress).await
                } else {
                    Ok(())
                };
                match session.pass(is_first || is_last).await? {
                    Ok(()) if is_last => return regions,
                    Err(incomplete) if is_last => return Err(incomplete),
                    Ok(()) if is_first => {
                        progress.note("the copy has caught up, and follows later changes: stop it with Ctrl-C once nothing writes to the source");
                        complete_until.set(Some(started));
                    }
                    Ok(()) => complete_until.set(Some(started)),
                    Err(_) => {}
                }
                self.client.sleep(PASS_INTERVAL).await;
                is_last = stop.as_mut().now_or_never().is_some();
            }
        };
        if !self.follow {
            return copy.await;
        }
        match select(pin!(copy), pin!(report_lag(&self.client, &complete_until, progress))).await {
            Either::Left((result, _)) => result,
            Either::Right((never, _)) => match never {},
        }
    }
}

async fn report_lag(
    client: &Remote,
    complete_until: &Cell<Option<Instant>>,
    progress: &impl Progress,
) -> Infallible {
    loop {
        client.sleep(LAG_REPORT_INTERVAL).await;
        match complete_until.get() {
            Some(time) => progress.note(&format!(
                "the target lags by at most {:.1} s",
                client.elapsed(time).as_secs_f64()
            )),
            None => progress.note("the target is not complete yet"),
        }
    }
}
