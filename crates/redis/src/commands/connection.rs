//! Commands without keys. The server answers those that need its state.

use std::future::ready;

use futures_util::FutureExt;
use stator_core::access::Permission;

use crate::Arity::{AtLeast, Exactly};
use crate::call::Call;
use crate::command::Function;
use crate::{Answer, Arity, Command, Failure, Handler, Reply, Rights, Session};

pub(crate) const COMMANDS: &[Command] = &[
    function("PING", AtLeast(1), "Checks that the node answers", |call| ready(ping(call)).boxed()),
    function("ECHO", Exactly(2), "Returns its argument", |call| ready(Ok(echo(call))).boxed()),
    session("MULTI", Exactly(1), "Begins a transaction", Session::Multi),
    session("EXEC", Exactly(1), "Executes a transaction", Session::Exec),
    session("DISCARD", Exactly(1), "Drops a transaction", Session::Discard),
    session("WATCH", AtLeast(2), "Lets a transaction depend on a key", Session::Watch),
    session("UNWATCH", Exactly(1), "Forgets the watched key", Session::Unwatch),
    session("SELECT", Exactly(2), "Chooses a database, 0 to 31", Session::Select),
    session("CLIENT", AtLeast(2), "Returns or names the connection", Session::Client),
    session("AUTH", AtLeast(2), "Authenticates the connection", Session::Auth)
        .rights(Rights::Nothing),
    session("HELLO", AtLeast(1), "Negotiates the protocol version", Session::Hello)
        .rights(Rights::Nothing),
    session("QUIT", AtLeast(1), "Closes the connection", Session::Quit).rights(Rights::Nothing),
    session("RESET", Exactly(1), "Resets the connection", Session::Reset).rights(Rights::Nothing),
    session("PUBLISH", Exactly(3), "Sends a message to subscribers", Session::Publish),
    session("PUBSUB", AtLeast(2), "Counts the subscribers of channels", Session::PubSub),
    session("SUBSCRIBE", AtLeast(2), "Listens to channels", Session::Subscribe),
    session("PSUBSCRIBE", AtLeast(2), "Listens to channels by patterns", Session::Subscribe),
    session("UNSUBSCRIBE", AtLeast(1), "Stops listening to channels", Session::Unsubscribe),
    session("PUNSUBSCRIBE", AtLeast(1), "Stops listening by patterns", Session::Unsubscribe),
];

pub(crate) const SERVER_COMMANDS: &[Command] = &[
    function("TIME", Exactly(1), "Returns the time of day", |call| ready(Ok(time(call))).boxed()),
    session("ACL", AtLeast(2), "Returns the users", Session::Acl),
    session("COMMAND", AtLeast(1), "Describes the commands", Session::Command),
    session("CONFIG", AtLeast(2), "Returns settings", Session::Config),
    session("INFO", AtLeast(1), "Describes the node", Session::Info),
    session("ROLE", Exactly(1), "Returns master, as every node accepts writes", Session::Role),
    session("SENTINEL", AtLeast(2), "Names the nodes, as a Sentinel does", Session::Sentinel),
    session("SCRIPT", AtLeast(2), "Keeps scripts, and tells which are known", Session::Script)
        .rights(Rights::Some(&[Permission::Read, Permission::Write])),
];

const fn function(
    name: &'static str,
    arity: Arity,
    summary: &'static str,
    function: Function,
) -> Command {
    Command::keyless(name, arity, summary, Handler::Function(function))
}

pub(super) const fn session(
    name: &'static str,
    arity: Arity,
    summary: &'static str,
    session: Session,
) -> Command {
    Command::keyless(name, arity, summary, Handler::Session(session))
}

/// `PING [message]`.
fn ping(call: Call<'_>) -> Answer {
    match call.rest(1) {
        [] => Ok(Reply::Simple("PONG")),
        [_] => Ok(echo(call)),
        _ => Err(Failure::wrong_number("ping")),
    }
}

/// `ECHO message`. The connection has reserved its memory.
fn echo(call: Call<'_>) -> Reply {
    Reply::Bulk(call.arg(1).clone())
}

/// `TIME`: seconds and microseconds.
fn time(call: Call<'_>) -> Reply {
    let millis = call.now().as_millis();
    Reply::Array(
        [millis / 1000, millis % 1000 * 1000].map(|part| Reply::text(part.to_string())).into(),
    )
}
