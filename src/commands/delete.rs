//! `stator delete`.

use stator_client::{Change, ObjectName};

use crate::cli::DeleteArgs;
use crate::commands::put;
use crate::failure::{Ended, Exit};
use crate::key_format::show;
use crate::output;

/// Deletes the versions that the context covers, or without a context those that the coordinator reads.
pub(super) async fn run(args: DeleteArgs) -> Ended {
    let (bucket, key) = args.object.name()?;
    if let Some(conditions) = args.conditional.conditions(false, &args.write, &bucket) {
        let strong = args.connection.strong(bucket.clone(), args.write.patience.timeout).await?;
        let decided = strong.delete_if(&key, conditions).await?;
        return put::told(decided, "deleted", (&bucket, &key), args.connection.json);
    }
    let name = ObjectName { bucket: &bucket, key: &key };
    let (context, options) = (args.write.context(), args.write.options());
    let client = args.connection.ring_client().await?;
    let (written, versions) =
        client.write(name, Change::Delete, context.as_ref(), &options).await?;
    if args.connection.json {
        return put::print_json(&written, versions);
    }
    let replicas = put::replicas(&written);
    output::line(&format!("deleted {}/{}: {replicas}", show(&bucket), show(&key)))?;
    put::print_context(&written)?;
    if let Some(versions) = versions.filter(|versions| versions.values > 0) {
        let left = match versions.values {
            1 => "a value that the context doesn't cover is".to_owned(),
            values => format!("{values} values that the context doesn't cover are"),
        };
        put::note(&format!("{left} still there; to delete everything, omit --context"));
    }
    Ok(Exit::Done)
}
