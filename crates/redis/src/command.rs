//! Command table entries.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stator_core::access::Permission;
use stator_core::protocol::request::{Operation, Response};
use stator_db::Db;

use crate::call::Call;
use crate::{CommandResult, Failure, database, parse_integer};

/// The error message for a command that depends on the current value, in databases 0 to 15.
pub(crate) const REQUIRES_STRONG: &str = "depends on the current value: only databases 16 to 31 support that, which have keys of their own (SELECT 16). While this database is empty, `stator bucket make-strong redis.N` makes it one of them";

#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The name in upper case.
    pub name: &'static str,
    pub arity: Arity,
    pub summary: &'static str,
    pub keys: KeySpec,
    pub access: Access,
    pub permissions: RequiredPermissions,
    pub handler: Handler,
    is_strong_only: bool,
    /// Returns whether the command reads before it writes when given these arguments, and so needs a draft in
    /// a strong database.
    pub(crate) needs_draft: fn(&[Bytes]) -> bool,
    pub(crate) simple: Option<Simple>,
}

/// The usual case of a command that takes one operation, so that a server needs no future for it. Its handler must
/// begin with the same operation, and give the same reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Simple {
    /// Returns `None` if these arguments need the handler.
    pub(crate) operation: fn(Call<'_>) -> Option<Operation>,
    pub(crate) reply: fn(&Db<'_>, Response) -> SimpleReply,
}

/// What follows the operation of a simple command.
#[derive(Debug)]
pub enum SimpleReply {
    Done(CommandResult),
    /// The command's handler must run, and get this response to its first read.
    Continue(Response),
}

/// A command's argument count. As in Redis, it includes the command name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arity {
    Exactly(usize),
    AtLeast(usize),
}

/// Which arguments are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySpec {
    None,
    First,
    /// The first two arguments.
    Two,
    All,
    /// Every other argument, starting with the first.
    Pairs,
    /// The argument at this index is the number of keys that follow it.
    Counted(usize),
    /// A destination, a count, and that many sources.
    DestinationAndCounted,
    /// The first argument is a bucket, the second is a key in it.
    BucketAndKey,
}

/// A key together with its database or bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QualifiedKey<'a> {
    Database(u8, &'a [u8]),
    /// A key in a bucket that is not a Redis database.
    Bucket(&'a [u8], &'a [u8]),
}

/// How a command accesses keys. Pipelined commands run concurrently unless they conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    None,
    /// Reads the keys in its arguments.
    Reads,
    /// Writes the keys in its arguments.
    Writes,
    /// May read any key.
    Scans,
    /// May delete any key.
    Clears,
}

/// The permissions that a command requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredPermissions {
    None,
    /// The client must be authenticated.
    Authenticated,
    /// Required on each key argument or, if there are none, on at least one key in the database.
    Keys(&'static [Permission]),
    /// Required on at least one key in the database.
    AnyKey(&'static [Permission]),
    /// Required on the whole database.
    Database(&'static [Permission]),
    AllDatabases(&'static [Permission]),
}

pub(crate) type HandlerFn = for<'a> fn(Call<'a>) -> BoxFuture<'a, CommandResult>;

#[derive(Clone, Copy, Debug)]
#[expect(private_interfaces, reason = "only this crate calls a function")]
pub enum Handler {
    Function(HandlerFn),
    /// Handled by the server, after all earlier commands have completed.
    Session(SessionCommand),
    /// Always fails, with this reason.
    Unsupported(&'static str),
}

/// Commands that operate on the connection or its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionCommand {
    Acl,
    Auth,
    Client,
    Command,
    Config,
    Discard,
    Exec,
    Hello,
    Info,
    Locate,
    Multi,
    Publish,
    PubSub,
    Quit,
    Reset,
    Role,
    Script,
    Select,
    Sentinel,
    Subscribe,
    Unsubscribe,
    Unwatch,
    Watch,
}

impl Command {
    /// A command that reads the key in its first argument.
    pub(crate) const fn read(
        name: &'static str,
        arity: Arity,
        summary: &'static str,
        function: HandlerFn,
    ) -> Self {
        Self {
            name,
            arity,
            summary,
            keys: KeySpec::First,
            access: Access::Reads,
            permissions: RequiredPermissions::Keys(&[Permission::Read]),
            handler: Handler::Function(function),
            is_strong_only: false,
            needs_draft: |_| false,
            simple: None,
        }
    }

    /// A command that changes the key in its first argument. In a strong database it is atomic.
    pub(crate) const fn write(
        name: &'static str,
        arity: Arity,
        summary: &'static str,
        function: HandlerFn,
    ) -> Self {
        Self {
            access: Access::Writes,
            permissions: RequiredPermissions::Keys(&[Permission::Read, Permission::Write]),
            needs_draft: |_| true,
            ..Self::read(name, arity, summary, function)
        }
    }

    pub(crate) const fn keyless(
        name: &'static str,
        arity: Arity,
        summary: &'static str,
        handler: Handler,
    ) -> Self {
        Self {
            name,
            arity,
            summary,
            keys: KeySpec::None,
            access: Access::None,
            permissions: RequiredPermissions::Authenticated,
            handler,
            is_strong_only: false,
            needs_draft: |_| false,
            simple: None,
        }
    }

    /// Sets the key positions. Also disables the draft, since a multi-key command processes its keys one at a
    /// time.
    pub(crate) const fn keys(self, keys: KeySpec) -> Self {
        Self { keys, ..self.without_draft() }
    }

    pub(crate) const fn access(self, access: Access) -> Self {
        Self { access, ..self }
    }

    pub(crate) const fn permissions(self, permissions: RequiredPermissions) -> Self {
        Self { permissions, ..self }
    }

    pub(crate) const fn strong_only(self) -> Self {
        Self { is_strong_only: true, ..self }
    }

    /// Disables the draft, which saves a read. For commands that a strong key's owners can apply in a single
    /// call.
    pub(crate) const fn without_draft(self) -> Self {
        self.draft_if(|_| false)
    }

    pub(crate) const fn draft_if(self, needs_draft: fn(&[Bytes]) -> bool) -> Self {
        Self { needs_draft, ..self }
    }

    pub(crate) const fn simple(self, simple: Simple) -> Self {
        Self { simple: Some(simple), ..self }
    }

    pub const fn session(&self) -> Option<SessionCommand> {
        if let Handler::Session(session) = self.handler { Some(session) } else { None }
    }

    /// Returns an error if `database` doesn't support the command.
    #[inline]
    pub fn check_supported(&self, database: u8) -> Result<(), Failure> {
        let reason = match self.handler {
            Handler::Unsupported(reason) => reason,
            _ if self.is_strong_only && !database::is_strong(database) => REQUIRES_STRONG,
            _ => return Ok(()),
        };
        Err(self.unsupported(reason))
    }

    #[cold]
    fn unsupported(&self, reason: &str) -> Failure {
        Failure::err(format!("{} {reason}", self.name))
    }

    /// Whether the command accesses only its key arguments in the current database, so that it can run on a
    /// draft.
    pub(crate) fn can_run_on_draft(&self) -> bool {
        matches!(self.handler, Handler::Function(_))
            && matches!(self.access, Access::None | Access::Reads | Access::Writes)
            && self.keys != KeySpec::BucketAndKey
    }
}

impl Arity {
    pub(crate) const fn accepts(self, count: usize) -> bool {
        match self {
            Self::Exactly(expected) => count == expected,
            Self::AtLeast(min) => count >= min,
        }
    }

    /// The arity as reported by `COMMAND`.
    pub fn number(self) -> i64 {
        match self {
            Self::Exactly(count) => i64::try_from(count).unwrap_or(i64::MAX),
            Self::AtLeast(count) => -i64::try_from(count).unwrap_or(i64::MAX),
        }
    }
}

impl KeySpec {
    /// The first key, last key and step, as reported by `COMMAND`.
    pub const fn positions(self) -> (i64, i64, i64) {
        match self {
            // Fixed positions can't describe a variable number of keys.
            Self::None | Self::Counted(_) => (0, 0, 0),
            Self::First | Self::DestinationAndCounted => (1, 1, 1),
            Self::Two => (1, 2, 1),
            Self::All => (1, -1, 1),
            Self::Pairs => (1, -1, 2),
            Self::BucketAndKey => (2, 2, 1),
        }
    }

    /// Returns the arguments that are keys in the connection's database.
    pub fn extract(self, arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let counted_keys = |index: usize| {
            let count =
                arguments.get(index).and_then(|count| usize::try_from(parse_integer(count)?).ok());
            (index + 1, count.unwrap_or_default(), 1)
        };
        let (first, count, step) = match self {
            Self::None | Self::BucketAndKey => (0, 0, 1),
            Self::First => (1, 1, 1),
            Self::Two => (1, 2, 1),
            Self::All => (1, usize::MAX, 1),
            Self::Pairs => (1, usize::MAX, 2),
            Self::Counted(index) => counted_keys(index),
            Self::DestinationAndCounted => counted_keys(2),
        };
        let destination = arguments.get(1).filter(|_| self == Self::DestinationAndCounted);
        destination.into_iter().chain(arguments.iter().skip(first).take(count).step_by(step))
    }

    /// Like [`Self::extract`], but qualifies each key. The result is the same whether a command addresses the
    /// key by database or by bucket.
    pub fn qualified(
        self,
        database: u8,
        arguments: &[Bytes],
    ) -> impl Iterator<Item = QualifiedKey<'_>> {
        let bucket_key = match (self, arguments) {
            (Self::BucketAndKey, [_, bucket, key, ..]) => {
                Some(match database::from_bucket(bucket) {
                    Some(database) => QualifiedKey::Database(database, key),
                    None => QualifiedKey::Bucket(bucket, key),
                })
            }
            _ => None,
        };
        self.extract(arguments)
            .map(move |key| QualifiedKey::Database(database, key))
            .chain(bucket_key)
    }
}
