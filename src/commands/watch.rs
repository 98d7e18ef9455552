//! `stator watch`: prints the change feed of a bucket.

use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use stator_backup::line::{self, OutputLine};
use stator_client::human::name_list;
use stator_client::types::json;
use stator_client::{
    ChangeEvent, ChangeStream, ChangesQuery, ClientError, MemberEvent, MemberStream, ObjectName,
    Since, StoredObject,
};
use stator_core::quote::shell_word;

use crate::cli::WatchArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

/// The longest value to show in the text output. Longer values are replaced by their size.
const MAX_PREVIEW_BYTES: usize = 200;

/// A line of `--json` output. Objects have the same format as in an export.
#[derive(Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
enum Line<'a> {
    Put(OutputLine<'a>),
    Delete(OutputLine<'a>),
    Position {
        position: &'a str,
        caught_up: bool,
    },
    /// All members of this collection follow.
    Collection {
        key: String,
        r#type: &'static str,
    },
    Members {
        key: String,
        members: Box<RawValue>,
        removed: Vec<String>,
    },
}

enum Feed {
    Objects(ChangeStream),
    Members(MemberStream),
}

impl Feed {
    async fn next(&mut self) -> Result<Option<MemberEvent>, ClientError> {
        match self {
            Self::Objects(changes) => Ok(changes.next().await?.map(MemberEvent::Change)),
            Self::Members(changes) => changes.next().await,
        }
    }
}

pub(super) async fn run(args: WatchArgs) -> CommandResult {
    let file = args.position_file.as_deref();
    let saved_position = file.map(load_position).transpose()?.flatten();
    let since = match saved_position.as_deref().or(args.since.as_deref()) {
        None => Since::Beginning,
        Some("now") => Since::Now,
        Some(position) => Since::Position(position.to_owned()),
    };
    let prefix = args.prefix.or(args.prefix_flag).unwrap_or_default();
    let query =
        ChangesQuery { prefix: Bytes::copy_from_slice(prefix.as_bytes()), since, once: args.once };
    let bucket = args.bucket.as_bytes();
    if let Some((name, rest)) = args.bucket.to_string_lossy().split_once('/') {
        let [name, rest] = [name, rest].map(shell_word);
        anstream::eprintln!(
            "note: the slash counts as a part of the bucket's name; for a prefix, run `stator watch {name} {rest}`"
        );
    }
    let changes = args.connection.client().await?.changes(bucket, query);
    let mut changes =
        if args.members { Feed::Members(changes.by_member()) } else { Feed::Objects(changes) };
    let (mut has_started, mut notices) = (false, Notices::default());
    loop {
        let event = match changes.next().await {
            Ok(Some(event)) => event,
            Ok(None) => return Ok(Exit::Success),
            Err(error) if has_started && !args.once && error.is_retryable() => {
                notices.on_interrupted(&error);
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }
            Err(error) => {
                return Err(failure(
                    error,
                    file.filter(|_| has_started || saved_position.is_some()),
                ));
            }
        };
        has_started = true;
        if args.connection.json { print_json(bucket, &event) } else { print(&event) }?;
        if let MemberEvent::Change(ChangeEvent::Position { position, unreachable, .. }) = event {
            notices.on_position(unreachable);
            if let Some(file) = file {
                save_position(file, &position)
                    .map_err(|error| file_failure("write", file, &error))?;
            }
        }
    }
}

/// The cluster state last reported on stderr, to avoid repeating notices.
#[derive(Default)]
struct Notices {
    is_interrupted: bool,
    unreachable: Vec<String>,
}

impl Notices {
    fn on_interrupted(&mut self, error: &ClientError) {
        if !std::mem::replace(&mut self.is_interrupted, true) {
            anstream::eprintln!(
                "warning: the feed is interrupted, and will continue by itself: {error}"
            );
        }
    }

    fn on_position(&mut self, unreachable: Vec<String>) {
        let was_interrupted = std::mem::take(&mut self.is_interrupted);
        if was_interrupted || unreachable != self.unreachable {
            match &name_list(&unreachable)[..] {
                "" => anstream::eprintln!("note: all members answer again"),
                names => anstream::eprintln!(
                    "note: no answer from {names}; changes that no other member has will follow later"
                ),
            }
        }
        self.unreachable = unreachable;
    }
}

/// Formats a value for a single line, or just its size if it is long or binary.
fn preview(value: &[u8]) -> String {
    match std::str::from_utf8(value) {
        Ok(text)
            if text.len() <= MAX_PREVIEW_BYTES && !text.trim_end().contains(char::is_control) =>
        {
            text.trim_end().to_owned()
        }
        _ => format!("({})", output::size(value.len() as u64)),
    }
}

/// Formats all of an object's values on one line.
pub(super) fn format_values(object: &StoredObject) -> String {
    let values: Vec<String> = object.values.iter().map(|value| preview(&value.value)).collect();
    let count =
        if values.len() > 1 { format!("({} siblings) ", values.len()) } else { String::new() };
    format!("{count}{}", values.join(" | "))
}

fn print(event: &MemberEvent) -> Result<(), Failure> {
    match event {
        MemberEvent::Change(ChangeEvent::Put { key, object }) => {
            output::line(&format!("put     {}  {}", format_key(key), format_values(object)))
        }
        MemberEvent::Change(ChangeEvent::Delete { key }) => {
            output::line(&format!("delete  {}", format_key(key)))
        }
        MemberEvent::Collection { key, kind, .. } => output::line(&format!(
            "put     {}  (a {}, whose members follow)",
            format_key(key),
            kind.name()
        )),
        MemberEvent::Members { key, members, removed } => {
            if !members.is_empty() {
                output::line(&format!(
                    "insert  {}  {}",
                    format_key(key),
                    preview(json::write(members).as_bytes())
                ))?;
            }
            removed.iter().try_for_each(|name| {
                output::line(&format!("remove  {}  {}", format_key(key), preview(name)))
            })
        }
        _ => Ok(()),
    }
}

fn print_json(bucket: &[u8], event: &MemberEvent) -> Result<(), Failure> {
    let empty = StoredObject::default();
    output::json(&match event {
        MemberEvent::Change(ChangeEvent::Put { key, object }) => {
            Line::Put(line::document(ObjectName { bucket, key }, object, false))
        }
        MemberEvent::Change(ChangeEvent::Delete { key }) => {
            Line::Delete(line::document(ObjectName { bucket, key }, &empty, false))
        }
        MemberEvent::Change(ChangeEvent::Position { position, caught_up, .. }) => {
            Line::Position { position, caught_up: *caught_up }
        }
        MemberEvent::Collection { key, kind, .. } => {
            Line::Collection { key: format_key(key), r#type: kind.name() }
        }
        MemberEvent::Members { key, members, removed } => Line::Members {
            key: format_key(key),
            members: RawValue::from_string(json::write(members))
                .map_err(|error| Failure::new(error.to_string()))?,
            removed: removed.iter().map(|name| json::text(name)).collect(),
        },
        _ => return Ok(()),
    })
}

fn load_position(file: &Path) -> Result<Option<String>, Failure> {
    match std::fs::read_to_string(file) {
        Ok(text) => Ok(Some(text.trim_start_matches('\u{feff}').trim().to_owned())
            .filter(|position| !position.is_empty())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_failure("read", file, &error)),
    }
}

/// Replaces the file atomically, so that a crash leaves either the old or the new position.
fn save_position(file: &Path, position: &str) -> io::Result<()> {
    let file = std::fs::canonicalize(file).or_else(|_| std::path::absolute(file))?;
    if file.exists() && !file.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut temp = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(&file))
        .map_err(|error| error.kind())?;
    writeln!(temp, "{position}")?;
    temp.as_file().sync_data()?;
    temp.persist(file).map(drop).map_err(|error| error.error)
}

fn file_failure(verb: &str, file: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("can't {verb} the position in {}: {error}", file.display()))
        .with_advice("name a file in a folder that exists and that you may write to")
}

fn failure(error: ClientError, file: Option<&Path>) -> Failure {
    let is_position_error =
        matches!(&error, ClientError::Problem(problem) if problem.slug.starts_with("position-"));
    match (Failure::from(error), file) {
        (failure, Some(file)) if is_position_error => failure.with_advice(format!(
            "to begin again with all objects, delete {} or name another file",
            file.display()
        )),
        (failure, _) => failure,
    }
}
