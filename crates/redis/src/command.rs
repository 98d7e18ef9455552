//! A row of the table: everything about a command except its behaviour.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stator_core::access::Permission;

use crate::call::Call;
use crate::{Answer, Failure, database, integer};

/// Why a command that depends on the current value is refused in databases 0 to 15.
pub(crate) const CONDITIONAL: &str = "depends on the current value: only databases 16 to 31 support that, which have keys of their own (SELECT 16). While this database is empty, `stator bucket make-strong redis.N` makes it one of them";

#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// In capitals.
    pub name: &'static str,
    pub arity: Arity,
    pub summary: &'static str,
    pub keys: Keys,
    pub access: Access,
    pub rights: Rights,
    pub handler: Handler,
    is_strong_only: bool,
    /// Whether these arguments need a draft in a strong database, since the command reads before it writes.
    pub(crate) needs_draft: fn(&[Bytes]) -> bool,
}

/// The number of arguments of a command, its name included, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arity {
    Exactly(usize),
    AtLeast(usize),
}

/// Which arguments are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    None,
    First,
    /// The first two arguments.
    Two,
    All,
    /// Every second argument, from the first.
    Pairs,
    /// The argument at this index counts the keys that follow it.
    Counted(usize),
    /// A destination, a count, and so many sources.
    Stored,
    /// The first argument is a bucket, the second is a key in it.
    OfBucket,
}

/// A key, and where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum QualifiedKey<'a> {
    Database(u8, &'a [u8]),
    /// In a bucket that is no database.
    Bucket(&'a [u8], &'a [u8]),
}

/// How a command accesses keys. Pipelined commands run concurrently unless they conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    None,
    /// Reads the keys that it names.
    Reads,
    /// Writes the keys that it names.
    Writes,
    /// Reads any key.
    Scans,
    /// Deletes any key.
    Clears,
}

/// The permissions that a command requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    Nothing,
    /// The client is signed in.
    User,
    /// On each key that it names. If it names none, on some key of the database.
    Keys(&'static [Permission]),
    /// On some key of the database.
    Some(&'static [Permission]),
    /// On the whole database.
    Database(&'static [Permission]),
    AllDatabases(&'static [Permission]),
}

pub(crate) type Function = for<'a> fn(Call<'a>) -> BoxFuture<'a, Answer>;

#[derive(Clone, Copy, Debug)]
#[expect(private_interfaces, reason = "only this crate calls a function")]
pub enum Handler {
    Function(Function),
    /// The server answers, once all earlier commands are answered.
    Session(Session),
    /// The text says why.
    Unsupported(&'static str),
}

/// The commands that are about a connection or its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Session {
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
        function: Function,
    ) -> Self {
        Self {
            name,
            arity,
            summary,
            keys: Keys::First,
            access: Access::Reads,
            rights: Rights::Keys(&[Permission::Read]),
            handler: Handler::Function(function),
            is_strong_only: false,
            needs_draft: |_| false,
        }
    }

    /// A command that changes the key in its first argument. In a strong database it is atomic.
    pub(crate) const fn write(
        name: &'static str,
        arity: Arity,
        summary: &'static str,
        function: Function,
    ) -> Self {
        Self {
            access: Access::Writes,
            rights: Rights::Keys(&[Permission::Read, Permission::Write]),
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
            keys: Keys::None,
            access: Access::None,
            rights: Rights::User,
            handler,
            is_strong_only: false,
            needs_draft: |_| false,
        }
    }

    /// Such a command runs without a draft: it handles one key after the other.
    pub(crate) const fn keys(self, keys: Keys) -> Self {
        Self { keys, ..self.direct() }
    }

    pub(crate) const fn access(self, access: Access) -> Self {
        Self { access, ..self }
    }

    pub(crate) const fn rights(self, rights: Rights) -> Self {
        Self { rights, ..self }
    }

    pub(crate) const fn strong_only(self) -> Self {
        Self { is_strong_only: true, ..self }
    }

    /// The command makes one call that the owners of a strong key decide by themselves, which saves the read.
    pub(crate) const fn direct(self) -> Self {
        self.draft_if(|_| false)
    }

    pub(crate) const fn draft_if(self, needs_draft: fn(&[Bytes]) -> bool) -> Self {
        Self { needs_draft, ..self }
    }

    pub const fn session(&self) -> Option<Session> {
        if let Handler::Session(session) = self.handler { Some(session) } else { None }
    }

    /// Refuses the command if a database doesn't support it.
    #[inline]
    pub fn check_supported(&self, database: u8) -> Result<(), Failure> {
        let why = match self.handler {
            Handler::Unsupported(why) => why,
            _ if self.is_strong_only && !database::is_strong(database) => CONDITIONAL,
            _ => return Ok(()),
        };
        Err(self.unsupported(why))
    }

    #[cold]
    fn unsupported(&self, why: &str) -> Failure {
        Failure::err(format!("{} {why}", self.name))
    }

    /// Whether the command uses only keys that it names in its database, so that it can run on a draft of such a key.
    pub(crate) fn fits_draft(&self) -> bool {
        matches!(self.handler, Handler::Function(_))
            && matches!(self.access, Access::None | Access::Reads | Access::Writes)
            && self.keys != Keys::OfBucket
    }
}

impl Arity {
    pub(crate) const fn fits(self, count: usize) -> bool {
        match self {
            Self::Exactly(exactly) => count == exactly,
            Self::AtLeast(least) => count >= least,
        }
    }

    /// The number in the answer to `COMMAND`.
    pub fn number(self) -> i64 {
        match self {
            Self::Exactly(count) => i64::try_from(count).unwrap_or(i64::MAX),
            Self::AtLeast(count) => -i64::try_from(count).unwrap_or(i64::MAX),
        }
    }
}

impl Keys {
    /// First, last and step, as in the answer to `COMMAND`.
    pub const fn places(self) -> (i64, i64, i64) {
        match self {
            // Clients can't tell where counted keys end.
            Self::None | Self::Counted(_) => (0, 0, 0),
            Self::First | Self::Stored => (1, 1, 1),
            Self::Two => (1, 2, 1),
            Self::All => (1, -1, 1),
            Self::Pairs => (1, -1, 2),
            Self::OfBucket => (2, 2, 1),
        }
    }

    /// The keys of the connection's database among the arguments.
    pub fn among(self, arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let counted = |at: usize| {
            let count = arguments.get(at).and_then(|count| usize::try_from(integer(count)?).ok());
            (at + 1, count.unwrap_or_default(), 1)
        };
        let (first, count, step) = match self {
            Self::None | Self::OfBucket => (0, 0, 1),
            Self::First => (1, 1, 1),
            Self::Two => (1, 2, 1),
            Self::All => (1, usize::MAX, 1),
            Self::Pairs => (1, usize::MAX, 2),
            Self::Counted(at) => counted(at),
            Self::Stored => counted(2),
        };
        let destination = arguments.get(1).filter(|_| self == Self::Stored);
        destination.into_iter().chain(arguments.iter().skip(first).take(count).step_by(step))
    }

    /// The same with their databases. A key has the same name here whether a command names its database or its bucket.
    pub fn qualified(
        self,
        database: u8,
        arguments: &[Bytes],
    ) -> impl Iterator<Item = QualifiedKey<'_>> {
        let of_bucket = match (self, arguments) {
            (Self::OfBucket, [_, bucket, key, ..]) => Some(match database::of_bucket(bucket) {
                Some(database) => QualifiedKey::Database(database, key),
                None => QualifiedKey::Bucket(bucket, key),
            }),
            _ => None,
        };
        self.among(arguments).map(move |key| QualifiedKey::Database(database, key)).chain(of_bucket)
    }
}
