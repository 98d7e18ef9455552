//! Copies one bucket to another through the change feed, so that concurrent writes are included.
//!
//! The copy works in passes. Each applies all changes from before its start, so the lag is the time since the
//! last complete pass began, and one more pass drains the copy.

mod decision;
mod journal;
mod repairs;
mod session;
mod tokens;
mod writer;

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use stator_client::BucketSettings;
use stator_tool::failure::Failure;
use stator_tool::keys::format_key;
use tokio::time::{Instant, sleep};

use self::session::Session;
use super::totals::Totals;
use crate::progress::Progress;
use crate::{files, properties};

const PASS_INTERVAL: Duration = Duration::from_millis(250);
const LAG_REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub use self::session::BucketCopy;

impl BucketCopy {
    /// Creates the target with the source's properties plus `changes`. An existing target only gets
    /// `changes`.
    pub async fn prepare(&self, changes: BucketSettings) -> Result<(), Failure> {
        // Listing makes the node discover buckets that were just created on other nodes.
        self.client.buckets().await?;
        let source = self.client.bucket(&self.source).await?;
        if !properties::exists(&source) {
            return Err(Failure::usage(format!("there is no bucket {}", format_key(&self.source)))
                .with_advice("see all with `stator bucket list`"));
        }
        let mut settings = BucketSettings::new();
        if !properties::exists(&self.client.bucket(&self.target).await?) {
            settings = properties::overrides(&source, &properties::defaults(&self.client).await?);
            properties::drop_inapplicable(&self.target, &mut settings);
        }
        let settings = properties::inherit(settings, &changes);
        if !settings.is_empty() {
            files::retry(|| self.client.set_bucket(&self.target, &settings)).await?;
        }
        Ok(())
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
                let (started, is_first) = (Instant::now(), complete_until.get().is_none());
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
                sleep(PASS_INTERVAL).await;
                is_last = stop.as_mut().now_or_never().is_some();
            }
        };
        tokio::select! {
            result = copy => result,
            never = report_lag(&complete_until, progress), if self.follow => match never {},
        }
    }
}

async fn report_lag(
    complete_until: &Cell<Option<Instant>>,
    progress: &impl Progress,
) -> Infallible {
    loop {
        sleep(LAG_REPORT_INTERVAL).await;
        match complete_until.get() {
            Some(time) => progress
                .note(&format!("the target lags by at most {:.1} s", time.elapsed().as_secs_f64())),
            None => progress.note("the target is not complete yet"),
        }
    }
}
