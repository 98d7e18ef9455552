//! `stator put`.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use serde_json::json;
use stator_client::{Change, Decided, NewObject, ObjectName, Versions, Written};

use crate::cli::PutArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

pub(super) async fn run(mut args: PutArgs) -> CommandResult {
    args.connection.set_region_confirms(args.write.region_confirms).await?;
    let (bucket, key) = args.object.name()?;
    let object = NewObject {
        value: read_value(&args.value)?,
        content_type: args.content_type,
        meta: args.meta,
        ttl: args.ttl,
    };
    if let Some(conditions) = args.conditional.conditions(args.if_absent, &args.write, &bucket) {
        let strong =
            args.connection.strong_bucket(bucket.clone(), args.write.request.timeout).await?;
        let outcome = strong.put_if(&key, object, conditions).await?;
        return report_conditional(outcome, "stored", &bucket, &key, args.connection.json);
    }
    let name = ObjectName { bucket: &bucket, key: &key };
    let client = args.connection.ring_client().await?;
    let (context, options) = (args.write.context(), args.write.options());
    let (response, versions) =
        client.write(name, Change::Put(object), context.as_ref(), &options).await?;
    if args.connection.json {
        return print_json(&response, versions);
    }
    output::line(&format!(
        "stored {}/{}: {}",
        format_key(&bucket),
        format_key(&key),
        describe_replicas(&response)
    ))?;
    print_context(&response)?;
    match versions {
        Some(Versions { values: 0 | 1, .. }) => {
            note(
                "a deletion or an expired value that this put does not replace is kept too; \
                 readers get the new value",
            );
        }
        Some(Versions { values, .. }) => note(&format!(
            "the object now has {values} conflicting values (siblings): read them with `stator \
             get`, and put the merged value with --context"
        )),
        None => {}
    }
    Ok(Exit::Success)
}

/// Reports the outcome of a conditional write.
pub(super) fn report_conditional(
    outcome: Decided,
    verb: &str,
    bucket: &[u8],
    key: &[u8],
    json: bool,
) -> CommandResult {
    let display_name = format!("{}/{}", format_key(bucket), format_key(key));
    match outcome {
        Decided::Done { version } if json => output::json(&json!({ "version": version }))?,
        Decided::Done { version: 0 } => output::line(&format!("{verb} {display_name}"))?,
        Decided::Done { version } => {
            output::line(&format!("{verb} {display_name}: version {version}"))?;
        }
        Decided::Refused { why: reason, .. } => {
            let text = format!("nothing was written to {display_name}: {reason}");
            return Err(Failure::new(text).with_exit(Exit::ConditionFailed));
        }
    }
    Ok(Exit::Success)
}

pub(super) fn note(text: &str) {
    anstream::eprintln!("note: {text}");
}

/// Reads the value from stdin (`-`), a file (`@FILE`) or the argument itself.
fn read_value(argument: &OsStr) -> Result<Bytes, Failure> {
    let bytes = argument.as_bytes();
    if bytes == b"-" {
        let mut value = Vec::new();
        std::io::stdin()
            .read_to_end(&mut value)
            .map_err(|error| Failure::new(format!("can't read stdin: {error}")))?;
        return Ok(value.into());
    }
    let Some(path) = bytes.strip_prefix(b"@") else { return Ok(Bytes::copy_from_slice(bytes)) };
    let path = Path::new(OsStr::from_bytes(path));
    let content = std::fs::read(path).map_err(|error| {
        Failure::new(format!("can't read {}: {error}", path.display()))
            .with_advice("if the value itself begins with @, use - and pass it on stdin")
    })?;
    Ok(content.into())
}

/// Describes which replicas have a write.
pub(super) fn describe_replicas(response: &Written) -> String {
    let counts = response.replicas;
    let count = |number: u32, singular: &str, plural: &str| match number {
        1 => format!("1 {singular}"),
        _ => format!("{number} {plural}"),
    };
    format!(
        "{} ({}, {}), {} on disk",
        count(counts.acked, "replica", "replicas"),
        count(counts.primaries, "primary", "primaries"),
        count(counts.fallbacks, "fallback", "fallbacks"),
        counts.durable
    )
}

/// Prints the result of a write for scripts.
pub(super) fn print_json(response: &Written, versions: Option<Versions>) -> CommandResult {
    let Written { context, replicas } = response;
    output::json(&json!({ "context": context, "replicas": replicas, "versions": versions }))?;
    Ok(Exit::Success)
}

/// Prints the context that covers the write.
pub(super) fn print_context(response: &Written) -> CommandResult {
    if let Some(context) = &response.context {
        output::line(&format!("context {}", context.0))?;
    }
    Ok(Exit::Success)
}

#[cfg(test)]
mod tests;
