//! One command in flight: how it is executed, and what its function can use.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Permission};
use stator_core::object::{BucketName, Key, NameError, ObjectKey};
use stator_core::time::WallTime;
use stator_core::types::{Document, Kind, Update};
use stator_db::{Db, Draft, Expiry, Found, Updated, has_members};

use crate::{Answer, Command, Failure, Handler, Script, ScriptCommands, database};

/// How many keys of one command are handled at a time.
pub(crate) const CONCURRENT_KEYS: usize = 32;
/// The most bytes of values in one reply.
pub(crate) const MAX_REPLY_BYTES: usize = 64 << 20;
/// The memory of an argument once a command has made a key or a member of it.
const ARGUMENT_BYTES: usize = 192;

/// What commands need beside the database.
pub trait Host: Sync {
    fn max_key_bytes(&self) -> usize;

    /// Random bits, for commands such as `SPOP`.
    fn random(&self) -> u64;

    /// Whether the client has a right on a key.
    fn check(&self, right: Permission, key: &ObjectKey) -> Result<(), Denied>;

    /// Keeps a script for `EVALSHA`.
    fn keep_script(&self, source: &Bytes) -> Result<(), Failure>;

    fn find_script(&self, digest: &[u8]) -> Option<Bytes>;

    /// Runs a script, whose commands go to `commands`.
    fn run_script(&self, script: Script, commands: ScriptCommands) -> BoxFuture<'_, Answer>;
}

/// A client of one database.
#[derive(Clone, Copy)]
pub struct Client<'a> {
    pub db: &'a Db<'a>,
    pub host: &'a dyn Host,
    /// 0 to 31.
    pub database: u8,
}

impl Client<'_> {
    /// Executes a command from [`Command::of`], unless it is about the session.
    pub async fn execute(self, command: &'static Command, arguments: &[Bytes]) -> Answer {
        let call = Call::new(self, command, arguments);
        if call.is_strong() && (command.needs_draft)(arguments) && !call.arg(1).is_empty() {
            return Box::pin(call.run_atomically()).await;
        }
        call.run().await
    }

    /// Executes a command on a draft. After an error, the draft is unchanged.
    pub(crate) async fn execute_on(
        self,
        draft: &Draft,
        command: &'static Command,
        arguments: &[Bytes],
    ) -> Answer {
        let scope = self.db.budget().scope();
        let db = draft.db().with_budget(&scope);
        draft.undo_on_error(Call::new(Client { db: &db, ..self }, command, arguments).run()).await
    }

    /// The name of an object in the client's database.
    pub fn key(&self, name: &Bytes) -> Result<ObjectKey, Failure> {
        object_key(database::bucket(self.database), name, self.host.max_key_bytes())
    }
}

/// The argument of every command's function.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) db: &'a Db<'a>,
    pub(crate) client: Client<'a>,
    pub(crate) command: &'static Command,
    /// The command's name and its arguments, as many as its arity allows.
    pub(crate) arguments: &'a [Bytes],
}

impl<'a> Call<'a> {
    const fn new(client: Client<'a>, command: &'static Command, arguments: &'a [Bytes]) -> Self {
        Self { db: client.db, client, command, arguments }
    }

    async fn run(self) -> Answer {
        self.command.check_supported(self.client.database)?;
        let bytes = self.arguments.len() * ARGUMENT_BYTES;
        if !self.db.budget().try_reserve(bytes) {
            Box::pin(self.reserve(bytes)).await?;
        }
        match self.command.handler {
            Handler::Function(function) => function(self).await,
            _ => Err(Failure::err(format!("{} needs a connection", self.command.name))),
        }
    }

    async fn run_atomically(self) -> Answer {
        let edit = |draft: Draft| async move {
            self.client.execute_on(&draft, self.command, self.arguments).await
        };
        self.db.modify(&self.key()?, edit).await
    }

    /// Whether the command may depend on the value that it reads.
    pub(crate) const fn is_strong(&self) -> bool {
        database::is_strong(self.client.database)
    }

    pub(crate) fn now(&self) -> WallTime {
        self.db.now()
    }

    /// An argument, or an empty one if it is missing.
    pub(crate) fn arg(&self, index: usize) -> &'a Bytes {
        static EMPTY: Bytes = Bytes::new();
        self.arguments.get(index).unwrap_or(&EMPTY)
    }

    /// The arguments from an index on.
    pub(crate) fn rest(&self, index: usize) -> &'a [Bytes] {
        self.arguments.get(index..).unwrap_or_default()
    }

    pub(crate) fn integer(&self, index: usize) -> Result<i64, Failure> {
        integer(self.arg(index)).ok_or(Failure::NotAnInteger)
    }

    /// The key in the first argument, for a write.
    pub(crate) fn key(&self) -> Result<ObjectKey, Failure> {
        self.client.key(self.arg(1))
    }

    /// A key to read; none if its name is empty. Redis allows that name, but no object can have it.
    pub(crate) fn key_to_read(&self, name: &Bytes) -> Result<Option<ObjectKey>, Failure> {
        if name.is_empty() { Ok(None) } else { self.client.key(name).map(Some) }
    }

    pub(crate) async fn find(&self, name: &Bytes) -> Result<Found, Failure> {
        let Some(key) = self.key_to_read(name)? else { return Ok(Found::MISSING) };
        Ok(self.db.find(&key).await?)
    }

    /// Reads the key in the first argument, which must be a string or missing.
    pub(crate) async fn find_string(&self) -> Result<Found, Failure> {
        let found = self.find(self.arg(1)).await?;
        if found.value.as_ref().is_some_and(has_members) {
            Err(Failure::WrongType)
        } else {
            Ok(found)
        }
    }

    /// The whole value of a key, which must have this type or none.
    pub(crate) async fn document(
        &self,
        name: &Bytes,
        kind: Kind,
    ) -> Result<Option<Document>, Failure> {
        let Some(key) = self.key_to_read(name)? else { return Ok(None) };
        Ok(self.db.document(&key, kind).await?)
    }

    /// The same, but perhaps with only these members.
    pub(crate) async fn members(
        &self,
        name: &Bytes,
        kind: Kind,
        members: &[Bytes],
    ) -> Result<Option<Document>, Failure> {
        let Some(key) = self.key_to_read(name)? else { return Ok(None) };
        Ok(self.db.members(&key, kind, members).await?)
    }

    pub(crate) async fn update(&self, name: &Bytes, update: &Update) -> Result<Updated, Failure> {
        Ok(self.db.update(&self.client.key(name)?, update, Expiry::Default).await?)
    }

    /// Waits for the memory and the time to build something.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), Failure> {
        Ok(self.db.budget().reserve(bytes).await?)
    }

    /// The same call with the database of a [`Budget::scope`](stator_db::Budget::scope).
    pub(crate) const fn with_db(self, db: &'a Db<'a>) -> Self {
        Self { db, client: Client { db, ..self.client }, ..self }
    }
}

pub fn object_key(
    bucket: BucketName,
    name: &Bytes,
    max_key_bytes: usize,
) -> Result<ObjectKey, Failure> {
    let max = max_key_bytes.min(Key::MAX_LEN);
    if name.len() > max {
        return Err(NameError::TooLong { kind: "key", len: name.len(), max }.into());
    }
    Ok(ObjectKey::new(bucket, Key::new(name.clone())?))
}

/// Parses a decimal integer as Redis does: no sign but a minus, no leading zeros, no spaces.
pub fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let plain = matches!(digits, [b'0'] | [b'1'..=b'9', ..]) && text != b"-0";
    if !plain {
        return None;
    }
    // Summed below zero, where there is room for `i64::MIN`.
    let negated = digits.iter().try_fold(0_i64, |number, digit| {
        number.checked_mul(10)?.checked_sub(char::from(*digit).to_digit(10)?.into())
    })?;
    if digits.len() < text.len() { Some(negated) } else { negated.checked_neg() }
}

/// Whether an argument is this option, in upper or lower case.
pub(crate) fn is(argument: &Bytes, option: &str) -> bool {
    argument.eq_ignore_ascii_case(option.as_bytes())
}
