//! `stator get`: prints the value's bytes, or all siblings with exit status 5.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use stator_client::{Context, Fetched, Object, ObjectName, Sibling, Siblings};
use stator_core::object::BucketName;
use stator_core::quote::shell_path;

use crate::cli::GetArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

/// How many bytes of a binary sibling to preview.
const MAX_PREVIEW_BYTES: usize = 64;

pub(super) async fn run(args: GetArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let name = ObjectName { bucket: &bucket, key: &key };
    let response = args.connection.ring_client().await?.get(name, &args.read.options()).await?;
    let display_name = format!("{}/{}", format_key(&bucket), format_key(&key));
    if args.connection.json {
        return print_json(&response);
    }
    match response {
        Fetched::Object(object) => {
            output::bytes(&object.value)?;
            Ok(Exit::Success)
        }
        Fetched::Siblings(siblings) => {
            output::line(&format_siblings(&display_name, &siblings))?;
            Err(siblings_error(&display_name))
        }
        Fetched::NotFound { context } => {
            let detail = match context {
                _ if BucketName::is_strong_name(&bucket) => "",
                Some(_) => ": it was deleted or has expired",
                None => ": it was never written",
            };
            let failure = Failure::new(format!("{display_name} does not exist{detail}"));
            Err(failure
                .with_advice(format!(
                    "list the keys with `stator keys {}`",
                    shell_path(&args.object.bucket)
                ))
                .with_exit(Exit::NotFound))
        }
    }
}

fn siblings_error(display_name: &str) -> Failure {
    Failure::new(format!("{display_name} has several conflicting values (siblings)"))
        .with_advice("merge them, and put the result with --context and the context shown above")
        .with_exit(Exit::Siblings)
}

/// Prints the result in the server's JSON format for siblings, whether it has zero, one or several values.
fn print_json(response: &Fetched) -> CommandResult {
    let (document, exit) = match response {
        Fetched::Object(object) => {
            let mut body = document(object.head.context.as_ref(), vec![object_json(object)]);
            if object.head.deletions > 0 {
                body["deletions"] = object.head.deletions.into();
            }
            (body, Exit::Success)
        }
        Fetched::Siblings(siblings) => {
            let values = siblings.siblings.iter().map(sibling_json).collect();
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

fn object_json(object: &Object) -> Value {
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

fn sibling_json(sibling: &Sibling) -> Value {
    json!({
        "value": STANDARD.encode(&sibling.value),
        "content_type": sibling.content_type,
        "etag": sibling.etag,
        "written_at": sibling.written_at,
        "deleted": sibling.deleted,
        "meta": sibling.meta,
    })
}

fn format_siblings(display_name: &str, siblings: &Siblings) -> String {
    let mut text = format!("{} siblings of {display_name}\n", siblings.siblings.len());
    for (number, sibling) in (1..).zip(&siblings.siblings) {
        let written_at = sibling.written_at.as_deref().unwrap_or("at an unknown time");
        if sibling.deleted {
            let _ = writeln!(text, "--- {number}: deleted or expired, {written_at}");
            continue;
        }
        let content_type = sibling.content_type.as_deref().unwrap_or("no type").escape_debug();
        let size = output::size(sibling.value.len() as u64);
        let _ = writeln!(
            text,
            "--- {number}: {size}, {content_type}, {written_at}\n{}",
            preview(&sibling.value)
        );
    }
    let context = siblings.context.as_ref().map_or("none", |context| &context.0);
    let _ = write!(text, "--- context: {context}");
    text
}

/// Returns printable text unchanged, and anything else escaped and truncated.
fn preview(value: &[u8]) -> String {
    let is_printable =
        |text: &&str| !text.chars().any(|c| c.is_control() && !matches!(c, '\n' | '\t'));
    match std::str::from_utf8(value).ok().filter(is_printable) {
        Some(text) => text.to_owned(),
        None if value.len() > MAX_PREVIEW_BYTES => {
            format!("{}…", value[..MAX_PREVIEW_BYTES].escape_ascii())
        }
        None => value.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests;
