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

pub(super) async fn run(args: PutArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let object = NewObject {
        value: value(&args.value)?,
        content_type: args.content_type,
        meta: args.meta,
        ttl: args.ttl,
    };
    if let Some(conditions) = args.conditional.conditions(args.if_absent, &args.write, &bucket) {
        let strong = args.connection.strong(bucket.clone(), args.write.patience.timeout).await?;
        let decided = strong.put_if(&key, object, conditions).await?;
        return told(decided, "stored", (&bucket, &key), args.connection.json);
    }
    let name = ObjectName { bucket: &bucket, key: &key };
    let client = args.connection.ring_client().await?;
    let (context, options) = (args.write.context(), args.write.options());
    let (written, versions) =
        client.write(name, Change::Put(object), context.as_ref(), &options).await?;
    if args.connection.json {
        return print_json(&written, versions);
    }
    output::line(&format!(
        "stored {}/{}: {}",
        format_key(&bucket),
        format_key(&key),
        replicas(&written)
    ))?;
    print_context(&written)?;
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

/// Reports a write that depended on a condition.
pub(super) fn told(
    decided: Decided,
    what: &str,
    (bucket, key): (&[u8], &[u8]),
    json: bool,
) -> CommandResult {
    let shown = format!("{}/{}", format_key(bucket), format_key(key));
    match decided {
        Decided::Done { version } if json => output::json(&json!({ "version": version }))?,
        Decided::Done { version: 0 } => output::line(&format!("{what} {shown}"))?,
        Decided::Done { version } => output::line(&format!("{what} {shown}: version {version}"))?,
        Decided::Refused { why, .. } => {
            let text = format!("nothing was written to {shown}: {why}");
            return Err(Failure::new(text).with_exit(Exit::ConditionFailed));
        }
    }
    Ok(Exit::Success)
}

pub(super) fn note(text: &str) {
    anstream::eprintln!("note: {text}");
}

/// The argument's own bytes, the content of stdin, or a file's content.
fn value(argument: &OsStr) -> Result<Bytes, Failure> {
    let given = argument.as_bytes();
    if given == b"-" {
        let mut value = Vec::new();
        std::io::stdin()
            .read_to_end(&mut value)
            .map_err(|error| Failure::new(format!("can't read stdin: {error}")))?;
        return Ok(value.into());
    }
    let Some(path) = given.strip_prefix(b"@") else { return Ok(Bytes::copy_from_slice(given)) };
    let path = Path::new(OsStr::from_bytes(path));
    let content = std::fs::read(path).map_err(|error| {
        Failure::new(format!("can't read {}: {error}", path.display()))
            .with_advice("if the value itself begins with @, use - and pass it on stdin")
    })?;
    Ok(content.into())
}

/// Describes which replicas have a write.
pub(super) fn replicas(written: &Written) -> String {
    let counts = written.replicas;
    let count = |number: u32, one: &str, more: &str| match number {
        1 => format!("1 {one}"),
        _ => format!("{number} {more}"),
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
pub(super) fn print_json(written: &Written, versions: Option<Versions>) -> CommandResult {
    let Written { context, replicas } = written;
    output::json(&json!({ "context": context, "replicas": replicas, "versions": versions }))?;
    Ok(Exit::Success)
}

/// Prints the context that covers the write.
pub(super) fn print_context(written: &Written) -> CommandResult {
    if let Some(context) = &written.context {
        output::line(&format!("context {}", context.0))?;
    }
    Ok(Exit::Success)
}

#[cfg(test)]
mod tests;
