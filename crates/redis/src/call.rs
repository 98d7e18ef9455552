//! Command execution, and the context passed to command handlers.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stator_core::access::{Denied, Permission};
use stator_core::object::{BucketName, Key, NameError, ObjectKey};
use stator_core::protocol::request::{ClientResult, Operation};
use stator_core::time::WallTime;
use stator_core::types::{Document, Kind, Update};
use stator_db::{
    ConfirmedReads, Db, Draft, Expiry, Lookup, UNRESERVED_BYTES, UpdateOutcome, has_members,
};

use crate::{
    Access, Command, CommandResult, Failure, Handler, Script, ScriptCommands, SimpleReply, database,
};

/// The number of keys that one command processes concurrently.
pub(crate) const CONCURRENT_KEYS: usize = 32;
/// The maximum total size of the values in one reply.
pub(crate) const MAX_REPLY_BYTES: usize = 64 << 20;
/// The memory overhead of an argument once it is converted to a key or member.
const ARGUMENT_BYTES: usize = 192;

/// Services that commands need besides the database.
pub trait Host: Sync {
    fn max_key_bytes(&self) -> usize;

    /// Random bits, for commands such as `SPOP`.
    fn random(&self) -> u64;

    /// Checks that the client has `permission` on `key`.
    fn check(&self, permission: Permission, key: &ObjectKey) -> Result<(), Denied>;

    /// Caches a script for `EVALSHA`.
    fn cache_script(&self, source: &Bytes) -> Result<(), Failure>;

    fn find_script(&self, digest: &[u8]) -> Option<Bytes>;

    /// Runs a script, executing its Redis calls through `commands`.
    fn run_script(&self, script: Script, commands: ScriptCommands) -> BoxFuture<'_, CommandResult>;
}

/// A client of one database.
#[derive(Clone, Copy)]
pub struct Client<'a> {
    pub db: &'a Db<'a>,
    pub host: &'a dyn Host,
    /// The database number, 0 to 31.
    pub database: u8,
}

impl Client<'_> {
    /// Executes a command from [`Command::lookup`]. Session commands must be handled by the server instead.
    pub async fn execute(self, command: &'static Command, arguments: &[Bytes]) -> CommandResult {
        let call = Call::new(self, command, arguments);
        if call.is_strong() && (command.needs_draft)(arguments) && !call.arg(1).is_empty() {
            return Box::pin(call.run_atomically()).await;
        }
        if command.access == Access::Writes && self.db.needs_confirmed_reads() {
            return Box::pin(call.run_confirmed()).await;
        }
        call.run().await
    }

    /// The command's only operation, if it is simple. Its result belongs to [`Self::simple_reply`].
    #[inline]
    pub fn simple_operation(
        self,
        command: &'static Command,
        arguments: &[Bytes],
    ) -> Option<Operation> {
        let simple = command.simple?;
        if command.access == Access::Writes && self.db.needs_confirmed_reads() {
            return None;
        }
        (simple.operation)(Call::new(self, command, arguments))
    }

    /// The reply to a simple command. A large value is left to the handler, which reserves memory for it.
    #[inline]
    pub fn simple_reply(self, command: &Command, result: ClientResult) -> SimpleReply {
        let simple = command.simple.expect("the command had a simple operation");
        match result {
            Ok(response) if response.bytes() > UNRESERVED_BYTES => SimpleReply::Continue(response),
            Ok(response) => (simple.reply)(self.db, response),
            Err(error) => SimpleReply::Done(Err(stator_db::Error::from(error).into())),
        }
    }

    /// Executes a command on a draft. After an error, the draft is unchanged.
    pub(crate) async fn execute_on_draft(
        self,
        draft: &Draft,
        command: &'static Command,
        arguments: &[Bytes],
    ) -> CommandResult {
        let scope = self.db.budget().scope();
        let db = draft.db().with_budget(&scope);
        draft.undo_on_error(Call::new(Client { db: &db, ..self }, command, arguments).run()).await
    }

    /// Builds the object key for `name` in the client's database.
    pub fn key(&self, name: &Bytes) -> Result<ObjectKey, Failure> {
        object_key(database::bucket(self.database), name, self.host.max_key_bytes())
    }
}

/// The context passed to every command handler.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) db: &'a Db<'a>,
    pub(crate) client: Client<'a>,
    pub(crate) command: &'static Command,
    /// The command name and its arguments. The arity has already been checked.
    pub(crate) arguments: &'a [Bytes],
}

impl<'a> Call<'a> {
    const fn new(client: Client<'a>, command: &'static Command, arguments: &'a [Bytes]) -> Self {
        Self { db: client.db, client, command, arguments }
    }

    async fn run(self) -> CommandResult {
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

    /// Runs a write that may find its work done, and must still wait for other regions.
    async fn run_confirmed(self) -> CommandResult {
        let reads = ConfirmedReads::new(self.db);
        let reply = self.with_db(&reads.db()).run().await?;
        reads.confirm().await?;
        Ok(reply)
    }

    async fn run_atomically(self) -> CommandResult {
        let edit = |draft: Draft| async move {
            self.client.execute_on_draft(&draft, self.command, self.arguments).await
        };
        self.db.modify(&self.key()?, edit).await
    }

    /// Whether the database is strong, so that a write may depend on the value that was read.
    pub(crate) const fn is_strong(&self) -> bool {
        database::is_strong(self.client.database)
    }

    pub(crate) fn now(&self) -> WallTime {
        self.db.now()
    }

    /// Returns the argument at `index`, or empty bytes if there is none.
    pub(crate) fn arg(&self, index: usize) -> &'a Bytes {
        static EMPTY: Bytes = Bytes::new();
        self.arguments.get(index).unwrap_or(&EMPTY)
    }

    /// The arguments starting at `index`.
    pub(crate) fn args_from(&self, index: usize) -> &'a [Bytes] {
        self.arguments.get(index..).unwrap_or_default()
    }

    pub(crate) fn integer(&self, index: usize) -> Result<i64, Failure> {
        parse_integer(self.arg(index)).ok_or(Failure::NotAnInteger)
    }

    /// Builds a key for a write from the first argument.
    pub(crate) fn key(&self) -> Result<ObjectKey, Failure> {
        self.client.key(self.arg(1))
    }

    /// Builds a key for a read. Returns `None` for the empty name, which Redis allows but no object can have.
    pub(crate) fn key_to_read(&self, name: &Bytes) -> Result<Option<ObjectKey>, Failure> {
        if name.is_empty() { Ok(None) } else { self.client.key(name).map(Some) }
    }

    pub(crate) async fn find(&self, name: &Bytes) -> Result<Lookup, Failure> {
        let Some(key) = self.key_to_read(name)? else { return Ok(Lookup::MISSING) };
        Ok(self.db.find(&key).await?)
    }

    /// Reads the key in the first argument, which must be a string or missing.
    pub(crate) async fn find_string(&self) -> Result<Lookup, Failure> {
        let current = self.find(self.arg(1)).await?;
        if current.value.as_ref().is_some_and(has_members) {
            Err(Failure::WrongType)
        } else {
            Ok(current)
        }
    }

    /// Reads the full value of a key. Fails if the key exists with a type other than `kind`.
    pub(crate) async fn document(
        &self,
        name: &Bytes,
        kind: Kind,
    ) -> Result<Option<Document>, Failure> {
        let Some(key) = self.key_to_read(name)? else { return Ok(None) };
        Ok(self.db.document(&key, kind).await?)
    }

    /// Like [`Self::document`], but may return only `members`.
    pub(crate) async fn members(
        &self,
        name: &Bytes,
        kind: Kind,
        members: &[Bytes],
    ) -> Result<Option<Document>, Failure> {
        let Some(key) = self.key_to_read(name)? else { return Ok(None) };
        Ok(self.db.members(&key, kind, members).await?)
    }

    pub(crate) async fn update(
        &self,
        name: &Bytes,
        update: &Update,
    ) -> Result<UpdateOutcome, Failure> {
        Ok(self.db.update(&self.client.key(name)?, update, Expiry::Default).await?)
    }

    /// Reserves `bytes` on the request's budget, waiting if necessary.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), Failure> {
        Ok(self.db.budget().reserve(bytes).await?)
    }

    /// Returns this call with a different `db`, typically one with a
    /// [`RequestBudget::scope`](stator_db::RequestBudget::scope).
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

/// Parses a decimal integer as Redis does, rejecting plus signs, leading zeros and spaces.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_canonical = matches!(digits, [b'0'] | [b'1'..=b'9', ..]) && text != b"-0";
    if !is_canonical {
        return None;
    }
    // Accumulate as a negative number, so that `i64::MIN` doesn't overflow.
    let negated = digits.iter().try_fold(0_i64, |number, digit| {
        number.checked_mul(10)?.checked_sub(char::from(*digit).to_digit(10)?.into())
    })?;
    if digits.len() < text.len() { Some(negated) } else { negated.checked_neg() }
}

/// Whether `argument` equals `option`, ignoring case.
pub(crate) fn is_option(argument: &Bytes, option: &str) -> bool {
    argument.eq_ignore_ascii_case(option.as_bytes())
}
