//! The commands that are about a connection or its node. Their rows are in [`stator_redis`], with all other commands.

mod about;
mod connection;
mod script;
mod subscribe;

use bytes::Bytes;
use stator_redis::{Answer, Plan, Reply, Session, Transaction};

pub(super) use self::connection::credentials;
pub(super) use self::subscribe::answer_subscriber;
use super::client::Client;
use super::front::Front;

pub(super) fn answer(
    session: Session,
    front: &Front,
    client: &mut Client,
    arguments: &[Bytes],
) -> Answer {
    let database = front.database(client.database);
    match session {
        Session::Acl => connection::acl(front, client, arguments),
        Session::Auth => connection::auth(client, arguments),
        Session::Client => connection::client(client, arguments),
        Session::Command => about::command(arguments),
        Session::Config => about::config(front, arguments),
        Session::Hello => connection::hello(client, arguments),
        Session::Info => Ok(about::info(front, arguments)),
        Session::Locate => about::locate(front, arguments),
        Session::Quit => Ok(connection::quit(client)),
        Session::Reset => Ok(connection::reset(client)),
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
        Session::Exec => Ok(match client.next.insert(client.transaction.execute(database)?) {
            Plan::Atomic(_) => Reply::Later,
            Plan::InOrder(queued) => Reply::ArrayOf(queued.len()),
        }),
    }
}
