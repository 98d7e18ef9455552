//! Commands without keys. The server handles those that need its state.

use std::future::ready;

use futures_util::FutureExt;
use stator_core::access::Permission;

use crate::Arity::{AtLeast, Exactly};
use crate::call::Call;
use crate::command::HandlerFn;
use crate::{
    Arity, Command, CommandResult, Failure, Handler, Reply, RequiredPermissions, SessionCommand,
};

pub(crate) const COMMANDS: &[Command] = &[
    function("PING", AtLeast(1), "Checks that the node answers", |call| ready(ping(call)).boxed()),
    function("ECHO", Exactly(2), "Returns its argument", |call| ready(Ok(echo(call))).boxed()),
    session("MULTI", Exactly(1), "Begins a transaction", SessionCommand::Multi),
    session("EXEC", Exactly(1), "Executes a transaction", SessionCommand::Exec),
    session("DISCARD", Exactly(1), "Drops a transaction", SessionCommand::Discard),
    session("WATCH", AtLeast(2), "Lets a transaction depend on a key", SessionCommand::Watch),
    session("UNWATCH", Exactly(1), "Forgets the watched key", SessionCommand::Unwatch),
    session("SELECT", Exactly(2), "Chooses a database, 0 to 31", SessionCommand::Select),
    session("CLIENT", AtLeast(2), "Returns or names the connection", SessionCommand::Client),
    session("AUTH", AtLeast(2), "Authenticates the connection", SessionCommand::Auth)
        .permissions(RequiredPermissions::None),
    session("HELLO", AtLeast(1), "Negotiates the protocol version", SessionCommand::Hello)
        .permissions(RequiredPermissions::None),
    session("QUIT", AtLeast(1), "Closes the connection", SessionCommand::Quit)
        .permissions(RequiredPermissions::None),
    session("RESET", Exactly(1), "Resets the connection", SessionCommand::Reset)
        .permissions(RequiredPermissions::None),
    session("PUBLISH", Exactly(3), "Sends a message to subscribers", SessionCommand::Publish),
    session("PUBSUB", AtLeast(2), "Counts the subscribers of channels", SessionCommand::PubSub),
    session("SUBSCRIBE", AtLeast(2), "Listens to channels", SessionCommand::Subscribe),
    session("PSUBSCRIBE", AtLeast(2), "Listens to channels by patterns", SessionCommand::Subscribe),
    session("UNSUBSCRIBE", AtLeast(1), "Stops listening to channels", SessionCommand::Unsubscribe),
    session("PUNSUBSCRIBE", AtLeast(1), "Stops listening by patterns", SessionCommand::Unsubscribe),
];

pub(crate) const SERVER_COMMANDS: &[Command] = &[
    function("TIME", Exactly(1), "Returns the time of day", |call| ready(Ok(time(call))).boxed()),
    session("ACL", AtLeast(2), "Returns the users", SessionCommand::Acl),
    session("COMMAND", AtLeast(1), "Describes the commands", SessionCommand::Command),
    session("CONFIG", AtLeast(2), "Returns settings", SessionCommand::Config),
    session("INFO", AtLeast(1), "Describes the node", SessionCommand::Info),
    session(
        "ROLE",
        Exactly(1),
        "Returns master, as every node accepts writes",
        SessionCommand::Role,
    ),
    session(
        "SENTINEL",
        AtLeast(2),
        "Names the nodes, as a Sentinel does",
        SessionCommand::Sentinel,
    ),
    session("SCRIPT", AtLeast(2), "Manages the script cache", SessionCommand::Script)
        .permissions(RequiredPermissions::AnyKey(&[Permission::Read, Permission::Write])),
];

const fn function(
    name: &'static str,
    arity: Arity,
    summary: &'static str,
    function: HandlerFn,
) -> Command {
    Command::keyless(name, arity, summary, Handler::Function(function))
}

pub(super) const fn session(
    name: &'static str,
    arity: Arity,
    summary: &'static str,
    session: SessionCommand,
) -> Command {
    Command::keyless(name, arity, summary, Handler::Session(session))
}

/// `PING [message]`.
fn ping(call: Call<'_>) -> CommandResult {
    match call.args_from(1) {
        [] => Ok(Reply::Simple("PONG")),
        [_] => Ok(echo(call)),
        _ => Err(Failure::wrong_arity("ping")),
    }
}

/// `ECHO message`. The connection has already reserved memory for the message.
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
