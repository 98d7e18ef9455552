//! Connection and server commands. Like all commands, they are listed in the table in [`stator_redis`].

mod connection;
mod info;
mod publish;
mod script;
pub(super) mod sentinel;
mod subcommands;
mod subscribe;

use bytes::Bytes;
use stator_redis::{CommandResult, ExecPlan, Failure, Reply, SessionCommand, Transaction};

pub(super) use self::connection::credentials;
pub(super) use self::subscribe::subscriber_mode_reply;
use super::api_state::ApiState;
use super::client::Client;

/// The maximum number of arguments to a session command. Each may add a description to the reply, for which
/// no memory is reserved.
const MAX_ARGUMENTS: usize = 1024;

/// An upper bound on the client-controlled work of [`execute`].
pub(super) fn max_steps(
    session: SessionCommand,
    api: &ApiState,
    client: &Client,
    arguments: &[Bytes],
) -> usize {
    let bytes: usize = arguments.iter().map(Bytes::len).sum();
    match session {
        // Each name is compared with the channels of all databases, and each pattern with all settings.
        SessionCommand::Subscribe => 1024 * bytes,
        SessionCommand::Config | SessionCommand::Command | SessionCommand::Info => 256 * bytes,
        SessionCommand::Publish => bytes + api.channels.max_steps(&arguments[1]),
        SessionCommand::Script => 64 * bytes,
        SessionCommand::Exec => client.transaction.bytes(),
        SessionCommand::Unsubscribe => 128 * client.subscriptions.count(),
        _ => bytes,
    }
}

pub(super) async fn execute(
    session: SessionCommand,
    api: &ApiState,
    client: &mut Client,
    arguments: &[Bytes],
) -> CommandResult {
    let database = api.database(client.database);
    let is_unlimited = matches!(
        session,
        SessionCommand::Subscribe
            | SessionCommand::Unsubscribe
            | SessionCommand::Watch
            | SessionCommand::Script
    );
    if arguments.len() > MAX_ARGUMENTS && !is_unlimited {
        return Err(Failure::err(format!("this command takes at most {MAX_ARGUMENTS} arguments")));
    }
    match session {
        SessionCommand::Acl => connection::acl(api, client, arguments),
        SessionCommand::Auth => connection::auth(client, arguments),
        SessionCommand::Client => connection::client(api, client, arguments),
        SessionCommand::Command => info::command(arguments),
        SessionCommand::Config => info::config(api, arguments),
        SessionCommand::Hello => connection::hello(api, client, arguments),
        SessionCommand::Info => Ok(info::info(api, arguments)),
        SessionCommand::Locate => info::locate(api, arguments),
        SessionCommand::Publish => publish::publish(api, client, arguments).await,
        SessionCommand::PubSub => publish::pubsub(api, client, arguments).await,
        SessionCommand::Quit => Ok(connection::quit(client)),
        SessionCommand::Reset => Ok(connection::reset(client)),
        SessionCommand::Role => Ok(sentinel::role()),
        SessionCommand::Sentinel => sentinel::sentinel(api, arguments).await,
        SessionCommand::Script => script::script(api, client.node.user_id(), arguments),
        SessionCommand::Select => connection::select(client, arguments),
        SessionCommand::Subscribe => subscribe::subscribe(api, client, arguments),
        SessionCommand::Unsubscribe => Ok(subscribe::unsubscribe(client, arguments)),
        SessionCommand::Multi => client.transaction.begin(),
        SessionCommand::Discard => client.transaction.discard(),
        SessionCommand::Unwatch => {
            // Inside a transaction `UNWATCH` is queued, so no transaction is open here.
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
                client.transaction.execute(client.database, |number| api.database(number))?;
            Ok(match client.next.insert(plan) {
                ExecPlan::Atomic(_) | ExecPlan::Mixed(_) => Reply::Deferred,
                ExecPlan::Sequential(queued) => Reply::ArrayHeader(queued.len()),
            })
        }
    }
}
