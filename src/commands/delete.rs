//! `stator delete`.

use stator_client::Outcome;
use stator_client::human::counted;
use stator_client::{Change, KeysQuery, ObjectName, PrefixDeletion};
use stator_core::quote::shell_word;

use crate::cli::{Connection, DeleteArgs};
use crate::commands::{files, put};
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

/// Deletes the versions that the context covers. Without a context, deletes all versions that the coordinator
/// reads.
pub(super) async fn run(mut args: DeleteArgs) -> CommandResult {
    args.connection.set_region_confirms(args.write.region_confirms).await?;
    let (bucket, key) = args.object.name()?;
    if args.prefix {
        return delete_by_prefix(&bucket, &key, &args).await;
    }
    if let Some(conditions) = args.conditional.conditions(false, &args.write, &bucket) {
        let strong =
            args.connection.strong_bucket(bucket.clone(), args.write.request.timeout).await?;
        let outcome = strong.delete_if(&key, conditions).await?;
        return put::report_conditional(outcome, "deleted", &bucket, &key, args.connection.json);
    }
    let name = ObjectName { bucket: &bucket, key: &key };
    let (context, options) = (args.write.context(), args.write.options());
    let client = args.connection.ring_client().await?;
    let (response, versions) =
        client.write(name, Change::Delete, context.as_ref(), &options).await?;
    if args.connection.json {
        return put::print_json(&response, versions);
    }
    let replicas = put::describe_replicas(&response);
    output::line(&format!("deleted {}/{}: {replicas}", format_key(&bucket), format_key(&key)))?;
    put::print_context(&response)?;
    if let Some(versions) = versions.filter(|versions| versions.values > 0) {
        let survivors = match versions.values {
            1 => "a value that the context doesn't cover is".to_owned(),
            values => format!("{values} values that the context doesn't cover are"),
        };
        put::note(&format!("{survivors} still there; to delete everything, omit --context"));
    }
    Ok(Exit::Success)
}

async fn delete_by_prefix(bucket: &[u8], prefix: &[u8], args: &DeleteArgs) -> CommandResult {
    let connection = &args.connection;
    if prefix.is_empty() {
        return Err(Failure::usage("the prefix is empty, so nothing was deleted").with_advice(
            format!("to delete all keys, run `stator bucket drop {}`", shell_word(bucket)),
        ));
    }
    if args.dry_run {
        return preview(bucket, prefix, connection).await;
    }
    let bar = files::progress_bar(None);
    let result = connection
        .client()
        .await?
        .delete_prefix_detailed(bucket, prefix, |deleted| bar.set_position(deleted))
        .await;
    bar.finish_and_clear();
    let PrefixDeletion { deleted, spared, .. } = result.map_err(|error| {
        let is_partial = error.outcome() == Outcome::Indeterminate;
        let failure = Failure::from(error);
        if is_partial {
            failure.with_advice("run the command again to delete the remaining keys")
        } else {
            failure
        }
    })?;
    let mut document = serde_json::json!({ "deleted": deleted });
    if spared > 0 {
        document["spared"] = spared.into();
        put::note(&format!(
            "kept {} written after the deletion began; to delete everything, run the command again",
            counted(spared, "key")
        ));
    }
    if connection.json {
        output::json(&document)?;
    } else {
        output::line(&format!(
            "deleted {} of {}/{}…",
            counted(deleted, "key"),
            format_key(bucket),
            format_key(prefix)
        ))?;
    }
    Ok(Exit::Success)
}

async fn preview(bucket: &[u8], prefix: &[u8], connection: &Connection) -> CommandResult {
    let mut keys =
        connection.client().await?.keys(bucket, KeysQuery::default()).with_prefix(prefix.to_vec());
    let mut count = 0;
    while let Some(entry) = keys.next().await? {
        count += 1;
        if connection.json {
            output::json(&serde_json::json!({ "key": format_key(&entry.key) }))?;
        } else {
            output::line(&format_key(&entry.key))?;
        }
    }
    put::note(&format!("{} would be deleted; nothing was changed", counted(count, "key")));
    Ok(Exit::Success)
}
