//! `stator get`: prints the value's bytes, or all siblings with exit status 5.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use stator_client::{Context, Fetched, Object, ObjectName, Sibling, Siblings};

use crate::cli::GetArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

/// How many bytes of a binary sibling are shown to people.
const SHOWN: usize = 64;

pub(super) async fn run(args: GetArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let name = ObjectName { bucket: &bucket, key: &key };
    let fetched = args.connection.ring_client().await?.get(name, &args.read.options()).await?;
    let shown = format!("{}/{}", format_key(&bucket), format_key(&key));
    if args.connection.json {
        return print_json(&fetched);
    }
    match fetched {
        Fetched::Object(object) => {
            output::bytes(&object.value)?;
            Ok(Exit::Success)
        }
        Fetched::Siblings(siblings) => {
            output::line(&readable(&shown, &siblings))?;
            Err(unmerged(&shown))
        }
        Fetched::NotFound { context } => {
            let what = match context {
                _ if bucket.starts_with(b"strong.") => "",
                Some(_) => ": it was deleted or has expired",
                None => ": it was never written",
            };
            let failure = Failure::new(format!("{shown} does not exist{what}"));
            Err(failure
                .with_advice(format!(
                    "list the keys with `stator keys {}`",
                    args.object.bucket.display()
                ))
                .with_exit(Exit::NotFound))
        }
    }
}

fn unmerged(shown: &str) -> Failure {
    Failure::new(format!("{shown} has several conflicting values (siblings)"))
        .with_advice("merge them, and put the result with --context and the context shown above")
        .with_exit(Exit::Siblings)
}

/// Prints one value, several or none in the same JSON format, which is the server's format for siblings.
fn print_json(fetched: &Fetched) -> CommandResult {
    let (document, exit) = match fetched {
        Fetched::Object(object) => {
            let mut told = document(object.head.context.as_ref(), vec![of_object(object)]);
            if object.head.deletions > 0 {
                told["deletions"] = object.head.deletions.into();
            }
            (told, Exit::Success)
        }
        Fetched::Siblings(siblings) => {
            let values = siblings.siblings.iter().map(of_sibling).collect();
            (document(siblings.context.as_ref(), values), Exit::Siblings)
        }
        Fetched::NotFound { context } => (document(context.as_ref(), Vec::new()), Exit::NotFound),
    };
    output::json(&document)?;
    Ok(exit)
}

fn document(context: Option<&Context>, siblings: Vec<Value>) -> Value {
    json!({ "context": context, "siblings": siblings })
}

fn of_object(object: &Object) -> Value {
    let meta: serde_json::Map<_, _> =
        object.head.meta.iter().map(|(name, value)| (name.clone(), json!(value))).collect();
    json!({
        "value": STANDARD.encode(&object.value),
        "content_type": object.head.content_type,
        "etag": object.head.etag,
        "written_at": object.head.written_at,
        "deleted": false,
        "meta": meta,
    })
}

fn of_sibling(sibling: &Sibling) -> Value {
    json!({
        "value": STANDARD.encode(&sibling.value),
        "content_type": sibling.content_type,
        "etag": sibling.etag,
        "written_at": sibling.written_at,
        "deleted": sibling.deleted,
        "meta": sibling.meta,
    })
}

fn readable(shown: &str, siblings: &Siblings) -> String {
    let mut text = format!("{} siblings of {shown}\n", siblings.siblings.len());
    for (number, sibling) in (1..).zip(&siblings.siblings) {
        let at = sibling.written_at.as_deref().unwrap_or("at an unknown time");
        if sibling.deleted {
            let _ = writeln!(text, "--- {number}: deleted or expired, {at}");
            continue;
        }
        let kind = sibling.content_type.as_deref().unwrap_or("no type");
        let size = output::size(sibling.value.len() as u64);
        let _ = writeln!(text, "--- {number}: {size}, {kind}, {at}\n{}", preview(&sibling.value));
    }
    let context = siblings.context.as_ref().map_or("none", |context| &context.0);
    let _ = write!(text, "--- context: {context}");
    text
}

/// Text as it is; of other bytes only the first, escaped.
fn preview(value: &[u8]) -> String {
    let plain = |text: &&str| !text.chars().any(|c| c.is_control() && !matches!(c, '\n' | '\t'));
    match std::str::from_utf8(value).ok().filter(plain) {
        Some(text) => text.to_owned(),
        None if value.len() > SHOWN => format!("{}…", value[..SHOWN].escape_ascii()),
        None => value.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests;
