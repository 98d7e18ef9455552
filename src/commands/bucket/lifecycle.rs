//! `stator bucket copy`, `drop` and `make-strong`.

use std::os::unix::ffi::OsStrExt;
use std::time::Instant;

use bytes::Bytes;
use serde_json::json;
use stator_backup::state_file;
use stator_client::Client;
use stator_client::human::{counted, name_list};
use stator_core::object::BucketName;
use stator_remote::remote;
use stator_tool::copy::BucketCopy;
use stator_tool::import::Totals;
use stator_tool::progress::Progress;
use tokio::sync::Notify;

use crate::cli::{Connection, CopyArgs};
use crate::commands::files::{self, Bar};
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::signals::StopSignals;
use crate::{output, prompt};

const RETRY_ADVICE: &str = "run the same copy again: it continues where it stopped";

pub(super) async fn copy(args: CopyArgs) -> CommandResult {
    super::check_bucket_name(&args.target.to_string_lossy())?;
    if args.source == args.target {
        return Err(Failure::usage("the source and the target are the same bucket")
            .with_advice("copy it to a new name, drop it, and copy it back"));
    }
    let client = args.connection.with_failover(args.connection.admin_client().await?).await?;
    let [source, target] =
        [&args.source, &args.target].map(|name| Bytes::copy_from_slice(name.as_bytes()));
    let copy = BucketCopy {
        client: remote(&client),
        source,
        target,
        jobs: args.jobs.get(),
        follow: args.follow,
        overwrite: args.overwrite,
        skip_repairs: args.skip_repairs,
        open_journal: state_file(args.state_file, files::state_dir()),
    };
    copy.prepare(super::parse_settings(&args.settings)).await?;
    let (stop, bar) = (StopSignals::listen()?.first(), Bar::new(None));
    let target = format_key(&copy.target);
    match copy.locked_out_users().await {
        Some(users) if users.is_empty() => {}
        Some(users) => bar.warn(&format!(
            "these users lack permissions on {target} that they have on the source: {}. Grant them with `stator user set NAME --grant` before you switch",
            name_list(users)
        )),
        None => bar.note(&format!("permissions are not copied, and this user can't check who lacks them on {target}")),
    }
    bar.expect_buckets(&client, &[&copy.source]).await;
    let (mut totals, started) = (Totals::default(), Instant::now());
    let drain = Notify::new();
    let interrupt = async {
        let signal = stop.await.unwrap_or("a signal");
        if args.follow {
            bar.note(&format!("{signal}: copying the last changes; a second signal stops at once"));
            drain.notify_one();
            std::future::pending::<()>().await;
        }
        Failure::new(format!("{signal}: the copy is not complete")).with_advice(RETRY_ADVICE)
    };
    tokio::select! {
        result = Box::pin(copy.run(drain.notified(), &mut totals, &bar)) => result?,
        failure = interrupt => return Err(failure),
    }
    drop(bar);
    totals.seconds = started.elapsed().as_secs_f64();
    if args.connection.json {
        output::json(&totals)?;
    } else {
        output::line(&files::copy_summary(
            totals.objects,
            totals.bytes,
            totals.seconds,
            totals.skipped,
        ))?;
        files::report_newest_only(totals.newest_only)?;
    }
    if totals.failed > 0 {
        let failure =
            Failure::new(format!("{} could not be copied", counted(totals.failed, "object")));
        return Err(failure.with_advice(format!("fix the errors above, and {RETRY_ADVICE}")));
    }
    Ok(Exit::Success)
}

pub(super) async fn drop_bucket(
    bucket: &[u8],
    is_confirmed: bool,
    connection: &Connection,
) -> CommandResult {
    let (client, name) = (connection.admin_client().await?, format_key(bucket));
    if !is_confirmed {
        confirm(&client, &name).await?;
    }
    client.drop_bucket(bucket).await?;
    if connection.json {
        output::json(&json!({ "dropped": name }))?;
    } else {
        output::line(&format!("dropped {name}; the nodes free its space in the background"))?;
    }
    Ok(Exit::Success)
}

/// Prompts the user to confirm by typing the bucket's name.
async fn confirm(client: &Client, name: &str) -> Result<(), Failure> {
    let storage = client.stored().await.unwrap_or_default();
    let object_count = storage
        .buckets
        .iter()
        .find(|usage| usage.bucket == name)
        .map(|usage| counted(usage.stored.objects, "object"));
    let warning = format!(
        "this deletes {name} with {}, for good",
        object_count.as_deref().unwrap_or("all its objects")
    );
    prompt::confirm(&warning, "its name", name, "dropped")
}

pub(super) async fn make_strong(database: u8, connection: &Connection) -> CommandResult {
    connection.admin_client().await?.make_strong(database).await?;
    let bucket = BucketName::for_strong_redis_database(database).to_string();
    if connection.json {
        output::json(&json!({ "database": database, "bucket": bucket }))?;
    } else {
        output::line(&format!(
            "Redis database {database} is strong. Its bucket is {bucket}, which needs its own permissions and limits"
        ))?;
    }
    Ok(Exit::Success)
}
