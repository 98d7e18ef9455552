//! Counts commands against rate limits: once per key, and at least once if they use a database. A transaction
//! is counted as a whole, at `EXEC`.

use bytes::Bytes;
use stator_core::access::Denied;
use stator_core::object::BucketName;
use stator_redis::{Access, Command, KeySpec, SessionCommand, Transaction, database};

use super::api_state::ApiState;
use super::channels;
use super::client::Client;
use crate::access::RequestCounts;

/// Counts a command that is about to start. A refused `EXEC` discards its transaction.
pub(super) fn count(
    api: &ApiState,
    client: &mut Client,
    command: &Command,
    arguments: &[Bytes],
) -> Result<(), Denied> {
    let is_exec = command.session() == Some(SessionCommand::Exec);
    let result = client.node.charge_requests(|| {
        let (mut counts, mut number) = (RequestCounts::new(), client.database);
        add(&mut counts, api.database(number), command, arguments);
        for queued in client.transaction.commands().iter().filter(|_| is_exec) {
            number = queued.selected_database().unwrap_or(number);
            add(&mut counts, api.database(number), queued.command, &queued.arguments);
        }
        counts
    });
    if result.is_err() && is_exec {
        client.transaction = Transaction::default();
    }
    result
}

fn add(counts: &mut RequestCounts, number: u8, command: &Command, arguments: &[Bytes]) {
    let bucket = match (command.session(), command.keys) {
        (Some(SessionCommand::Publish | SessionCommand::PubSub), _) => Some(channels::bucket()),
        // Other session commands don't count. A `WATCH` is counted by its `EXEC`.
        (Some(_), _) => None,
        _ if command.access == Access::None => None,
        (_, KeySpec::BucketAndKey) => {
            arguments.get(1).and_then(|name| BucketName::new(name.clone()).ok())
        }
        _ => Some(database::bucket(number)),
    };
    if let Some(bucket) = bucket {
        // A script accesses a single key, even if that key is listed several times.
        let max = if command.name.starts_with("EVAL") { 1 } else { usize::MAX };
        *counts.entry(bucket).or_default() +=
            command.keys.extract(arguments).count().clamp(1, max) as u32;
    }
}
