//! The commands that are about a connection or its node. Their rows are in [`stator_redis`], with all other commands.

mod about;
mod connection;
mod publish;
mod script;
mod sentinel;
mod subscribe;

use bytes::Bytes;
use stator_redis::{Answer, Failure, Plan, Reply, Session, Transaction};

pub(super) use self::connection::credentials;
pub(super) use self::subscribe::answer_subscriber;
use super::client::Client;
use super::front::Front;

/// Each argument may ask for a description, which is built without a reservation.
const MAX_ARGUMENTS: usize = 1024;

/// An upper bound for the work of [`answer`], as far as a client can choose it.
pub(super) fn max_steps(
    session: Session,
    front: &Front,
    client: &Client,
    arguments: &[Bytes],
) -> usize {
    let bytes: usize = arguments.iter().map(Bytes::len).sum();
    match session {
        // Each name is compared with the channels of all databases, and each pattern with all settings.
        Session::Subscribe => 1024 * bytes,
        Session::Config | Session::Command | Session::Info => 256 * bytes,
        Session::Publish => bytes + front.channels.max_steps(&arguments[1]),
        Session::Script => 64 * bytes,
        Session::Exec => client.transaction.bytes(),
        Session::Unsubscribe => 128 * client.subscriptions.count(),
        _ => bytes,
    }
}

pub(super) async fn answer(
    session: Session,
    front: &Front,
    client: &mut Client,
    arguments: &[Bytes],
) -> Answer {
    let database = front.database(client.database);
    let names_channels = matches!(session, Session::Subscribe | Session::Unsubscribe);
    if arguments.len() > MAX_ARGUMENTS && !names_channels && session != Session::Watch {
        return Err(Failure::err(format!("this command takes at most {MAX_ARGUMENTS} arguments")));
    }
    match session {
        Session::Acl => connection::acl(front, client, arguments),
        Session::Auth => connection::auth(client, arguments),
        Session::Client => connection::client(client, arguments),
        Session::Command => about::command(arguments),
        Session::Config => about::config(front, arguments),
        Session::Hello => connection::hello(client, arguments),
        Session::Info => Ok(about::info(front, arguments)),
        Session::Locate => about::locate(front, arguments),
        Session::Publish => publish::publish(front, client, arguments).await,
        Session::PubSub => publish::pubsub(front, client, arguments).await,
        Session::Quit => Ok(connection::quit(client)),
        Session::Reset => Ok(connection::reset(client)),
        Session::Role => Ok(sentinel::role()),
        Session::Sentinel => sentinel::sentinel(front, arguments).await,
        Session::Script => script::script(front, arguments),
        Session::Select => connection::select(client, arguments),
        Session::Subscribe => subscribe::subscribe(front, client, arguments),
        Session::Unsubscribe => Ok(subscribe::unsubscribe(client, arguments)),
        Session::Multi => client.transaction.begin(),
        Session::Discard => client.transaction.discard(),
        Session::Unwatch => {
            // Within a transaction it waits for `EXEC`, so none is open here.
            client.transaction = Transaction::default();
            Ok(Reply::OK)
        }
        Session::Watch => {
            client.next = Some(Plan::Atomic(client.transaction.watch(database, &arguments[1..])?));
            Ok(Reply::Later)
        }
        Session::Exec => {
            let plan =
                client.transaction.execute(client.database, |number| front.database(number))?;
            Ok(match client.next.insert(plan) {
                Plan::Atomic(_) | Plan::Mixed(_) => Reply::Later,
                Plan::InOrder(queued) => Reply::ArrayOf(queued.len()),
            })
        }
    }
}
