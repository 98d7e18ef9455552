//! The commands that are about a connection or its node. Their rows are in [`stator_redis`], with all other commands.

mod about;
mod connection;
mod publish;
mod script;
mod sentinel;
mod subscribe;

use bytes::Bytes;
use stator_redis::{CommandResult, ExecPlan, Failure, Reply, SessionCommand, Transaction};

pub(super) use self::connection::credentials;
pub(super) use self::subscribe::answer_subscriber;
use super::client::Client;
use super::front::Front;

/// Each argument may ask for a description, which is built without a reservation.
const MAX_ARGUMENTS: usize = 1024;

/// An upper bound for the work of [`answer`], as far as a client can choose it.
pub(super) fn max_steps(
    session: SessionCommand,
    front: &Front,
    client: &Client,
    arguments: &[Bytes],
) -> usize {
    let bytes: usize = arguments.iter().map(Bytes::len).sum();
    match session {
        // Each name is compared with the channels of all databases, and each pattern with all settings.
        SessionCommand::Subscribe => 1024 * bytes,
        SessionCommand::Config | SessionCommand::Command | SessionCommand::Info => 256 * bytes,
        SessionCommand::Publish => bytes + front.channels.max_steps(&arguments[1]),
        SessionCommand::Script => 64 * bytes,
        SessionCommand::Exec => client.transaction.bytes(),
        SessionCommand::Unsubscribe => 128 * client.subscriptions.count(),
        _ => bytes,
    }
}

pub(super) async fn answer(
    session: SessionCommand,
    front: &Front,
    client: &mut Client,
    arguments: &[Bytes],
) -> CommandResult {
    let database = front.database(client.database);
    let names_channels = matches!(session, SessionCommand::Subscribe | SessionCommand::Unsubscribe);
    if arguments.len() > MAX_ARGUMENTS && !names_channels && session != SessionCommand::Watch {
        return Err(Failure::err(format!("this command takes at most {MAX_ARGUMENTS} arguments")));
    }
    match session {
        SessionCommand::Acl => connection::acl(front, client, arguments),
        SessionCommand::Auth => connection::auth(client, arguments),
        SessionCommand::Client => connection::client(client, arguments),
        SessionCommand::Command => about::command(arguments),
        SessionCommand::Config => about::config(front, arguments),
        SessionCommand::Hello => connection::hello(client, arguments),
        SessionCommand::Info => Ok(about::info(front, arguments)),
        SessionCommand::Locate => about::locate(front, arguments),
        SessionCommand::Publish => publish::publish(front, client, arguments).await,
        SessionCommand::PubSub => publish::pubsub(front, client, arguments).await,
        SessionCommand::Quit => Ok(connection::quit(client)),
        SessionCommand::Reset => Ok(connection::reset(client)),
        SessionCommand::Role => Ok(sentinel::role()),
        SessionCommand::Sentinel => sentinel::sentinel(front, arguments).await,
        SessionCommand::Script => script::script(front, arguments),
        SessionCommand::Select => connection::select(client, arguments),
        SessionCommand::Subscribe => subscribe::subscribe(front, client, arguments),
        SessionCommand::Unsubscribe => Ok(subscribe::unsubscribe(client, arguments)),
        SessionCommand::Multi => client.transaction.begin(),
        SessionCommand::Discard => client.transaction.discard(),
        SessionCommand::Unwatch => {
            // Within a transaction it waits for `EXEC`, so none is open here.
            client.transaction = Transaction::default();
            Ok(Reply::OK)
        }
        SessionCommand::Watch => {
            client.next =
                Some(ExecPlan::Atomic(client.transaction.watch(database, &arguments[1..])?));
            Ok(Reply::Deferred)
        }
        SessionCommand::Exec => {
            let plan =
                client.transaction.execute(client.database, |number| front.database(number))?;
            Ok(match client.next.insert(plan) {
                ExecPlan::Atomic(_) | ExecPlan::Mixed(_) => Reply::Deferred,
                ExecPlan::Sequential(queued) => Reply::ArrayHeader(queued.len()),
            })
        }
    }
}
