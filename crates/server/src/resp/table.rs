//! Every command: its name, its arguments, the keys that it touches, and what answers it. This is the
//! only such table: `COMMAND` reports it to clients, and `docs/redis.md` describes it for people.

use bytes::Bytes;

use super::batch::{Access, Touched, UnderWay};
use super::call::{Call, FIRST_STRONG};
use super::client::Client;
use super::commands::{
    about, combined, connection, counter, expiry, flush, keys, members, objects, read, scan,
    script, sort, strong, subscribe, transaction, write,
};
use super::failure::{Answer, Failure};
use super::front::Front;
use super::request::integer;

/// The number of arguments of a command, its name included, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arity {
    Exactly(usize),
    AtLeast(usize),
}

impl Arity {
    const fn fits(self, count: usize) -> bool {
        match self {
            Self::Exactly(exactly) => count == exactly,
            Self::AtLeast(least) => count >= least,
        }
    }

    /// The number in the answer to `COMMAND`.
    pub(super) fn number(self) -> i64 {
        match self {
            Self::Exactly(count) => i64::try_from(count).unwrap_or(i64::MAX),
            Self::AtLeast(count) => -i64::try_from(count).unwrap_or(i64::MAX),
        }
    }
}

/// Which arguments are keys of the connection's database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keys {
    None,
    /// The first argument.
    First,
    /// The first two arguments.
    Two,
    /// All arguments.
    All,
    /// Every second argument, from the first.
    Pairs,
    /// Those that a script declares: the second argument counts them.
    OfScript,
    /// The first argument, and as many after the second as that counts.
    Stored,
    /// The first argument is a bucket, the second is a key in it.
    OfBucket,
}

impl Keys {
    /// First, last and step, as in the answer to `COMMAND`.
    pub(super) const fn places(self) -> (i64, i64, i64) {
        match self {
            // Clients can't tell where the keys of a script end.
            Self::None | Self::OfScript => (0, 0, 0),
            Self::First | Self::Stored => (1, 1, 1),
            Self::Two => (1, 2, 1),
            Self::All => (1, -1, 1),
            Self::Pairs => (1, -1, 2),
            Self::OfBucket => (2, 2, 1),
        }
    }

    /// The keys of the connection's database among the arguments.
    pub(super) fn among(self, arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let arguments = arguments.get(1..).unwrap_or_default();
        let (keys, step) = match (self, arguments) {
            (Self::First, [key, ..]) => (std::slice::from_ref(key), 1),
            (Self::Two, [_, _, ..]) => (&arguments[..2], 1),
            (Self::All, keys) => (keys, 1),
            (Self::Pairs, pairs) => (pairs, 2),
            (Self::OfScript | Self::Stored, [_, count, rest @ ..]) => {
                let count = integer(count).and_then(|count| usize::try_from(count).ok());
                (&rest[..count.unwrap_or_default().min(rest.len())], 1)
            }
            _ => (&[][..], 1),
        };
        arguments
            .first()
            .filter(|_| self == Self::Stored)
            .into_iter()
            .chain(keys.iter().step_by(step))
    }

    fn named(self, database: u8, arguments: &[Bytes]) -> Vec<Bytes> {
        let own = |key: &Bytes| -> Bytes { [&[database, b'/'], &key[..]].concat().into() };
        match (self, arguments) {
            (Self::OfBucket, [_, bucket, key, ..]) => match database_of(bucket) {
                Some(database) => vec![[&[database, b'/'], &key[..]].concat().into()],
                None => vec![[&b"/"[..], bucket, b"/", key].concat().into()],
            },
            _ => self.among(arguments).map(own).collect(),
        }
    }
}

/// The number of the database that a bucket belongs to, if any. Its keys are the same under both
/// names.
fn database_of(bucket: &[u8]) -> Option<u8> {
    let (number, first) = match bucket.strip_prefix(b"strong.redis.") {
        Some(number) => (number, FIRST_STRONG),
        None => (bucket.strip_prefix(b"redis.")?, 0),
    };
    let place = (0..FIRST_STRONG).find(|place| number == place.to_string().as_bytes());
    place.map(|place| first + place)
}

#[derive(Clone, Copy)]
pub(super) enum Answerer {
    /// The connection itself, once all earlier commands are answered.
    Connection(fn(&Front, &mut Client, &[Bytes]) -> Answer),
    Node(Access, fn(Call) -> UnderWay),
    /// As [`Self::Node`], but only in strong databases. It writes the key that it names.
    OfStrong(fn(Call) -> UnderWay),
    /// Nothing. The text says what the command would need.
    Nobody(&'static str),
}

pub(super) struct Command {
    /// In capitals.
    pub(super) name: &'static str,
    pub(super) arity: Arity,
    pub(super) keys: Keys,
    pub(super) answerer: Answerer,
    /// As in `COMMAND DOCS`.
    pub(super) group: &'static str,
    pub(super) summary: &'static str,
}

impl Command {
    /// The command of a request, if it exists and accepts this number of arguments.
    pub(super) fn of(arguments: &[Bytes]) -> Result<&'static Self, Failure> {
        let name = arguments.first().map(|name| &name[..]).unwrap_or_default();
        let command = find(name).ok_or_else(|| unknown(arguments))?;
        if !command.arity.fits(arguments.len()) {
            return Err(Failure::wrong_number(command.name));
        }
        Ok(command)
    }

    /// What answers the command in a database.
    pub(super) fn answerer(&self, database: u8) -> Answerer {
        match self.answerer {
            Answerer::OfStrong(_) if database < FIRST_STRONG => Answerer::Nobody(CONDITIONAL),
            Answerer::OfStrong(answer) => Answerer::Node(Writes, answer),
            answerer => answerer,
        }
    }

    /// What a request of this command touches.
    pub(super) fn touched(&self, access: Access, database: u8, arguments: &[Bytes]) -> Touched {
        let bytes = arguments.iter().map(Bytes::len).sum();
        Touched { access, keys: self.keys.named(database, arguments), bytes }
    }
}

/// Finds a command by its name, in upper or lower case.
pub(super) fn find(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// How much of a name or of all arguments an error repeats.
const SHOWN: usize = 128;

/// The error text of Redis 7.
fn unknown(arguments: &[Bytes]) -> Failure {
    let shown = |bytes: &[u8], most: usize| {
        String::from_utf8_lossy(&bytes[..bytes.len().min(most)]).into_owned()
    };
    let name = shown(arguments.first().map(|name| &name[..]).unwrap_or_default(), SHOWN);
    let mut text = format!("unknown command '{name}', with args beginning with: ");
    let mut left = SHOWN;
    for argument in arguments.iter().skip(1) {
        if left == 0 {
            break;
        }
        text.push('\'');
        text.push_str(&shown(argument, left));
        text.push_str("' ");
        left = left.saturating_sub(argument.len() + 3);
    }
    Failure::err(text)
}

const fn connection(
    name: &'static str,
    arity: Arity,
    answer: fn(&Front, &mut Client, &[Bytes]) -> Answer,
    summary: &'static str,
) -> Command {
    let answerer = Answerer::Connection(answer);
    Command { name, arity, keys: Keys::None, answerer, group: "connection", summary }
}

const fn server(
    name: &'static str,
    arity: Arity,
    answer: fn(&Front, &mut Client, &[Bytes]) -> Answer,
    summary: &'static str,
) -> Command {
    Command { group: "server", ..connection(name, arity, answer, summary) }
}

const fn node(
    name: &'static str,
    arity: Arity,
    (access, keys): (Access, Keys),
    answer: fn(Call) -> UnderWay,
    group: &'static str,
    summary: &'static str,
) -> Command {
    Command { name, arity, keys, answerer: Answerer::Node(access, answer), group, summary }
}

const fn nobody(name: &'static str, needs: &'static str) -> Command {
    let (arity, answerer) = (AtLeast(1), Answerer::Nobody(needs));
    Command { name, arity, keys: Keys::None, answerer, group: "string", summary: "Refused" }
}

const fn strong(
    name: &'static str,
    arity: Arity,
    answer: fn(Call) -> UnderWay,
    summary: &'static str,
) -> Command {
    let answerer = Answerer::OfStrong(answer);
    Command { name, arity, keys: Keys::First, answerer, group: "string", summary }
}

const fn counter(
    name: &'static str,
    arity: Arity,
    answer: fn(Call) -> UnderWay,
    summary: &'static str,
) -> Command {
    node(name, arity, (Writes, Keys::First), answer, "string", summary)
}

const HLL: &str = "hyperloglog";

/// A command on one hash, set, sorted set or HyperLogLog, as the first letter of its name says.
const fn typed(name: &'static str, arity: Arity, access: Access, summary: &'static str) -> Command {
    let group = match name.as_bytes()[0] {
        b'H' => "hash",
        b'S' => "set",
        b'Z' => "sorted-set",
        _ => HLL,
    };
    node(name, arity, (access, Keys::First), members::run, group, summary)
}

const fn only_strong(command: Command) -> Command {
    Command { answerer: Answerer::OfStrong(strong::alone), ..command }
}

const fn sorted_sets(name: &'static str, summary: &'static str) -> Command {
    node(name, AtLeast(4), (Writes, Keys::Stored), combined::sorted_sets, "sorted-set", summary)
}

const fn sets(name: &'static str, access: Access, summary: &'static str) -> Command {
    let arity = AtLeast(if matches!(access, Writes) { 3 } else { 2 });
    node(name, arity, (access, Keys::All), combined::sets, "set", summary)
}

const fn scripting(
    name: &'static str,
    answer: fn(Call) -> UnderWay,
    summary: &'static str,
) -> Command {
    let keys = Keys::OfScript;
    Command {
        arity: AtLeast(3),
        keys,
        group: "scripting",
        ..strong(name, AtLeast(3), answer, summary)
    }
}

/// Why a command that depends on the value it finds is refused in databases 0 to 15.
pub(super) const CONDITIONAL: &str = "depends on the current value: only databases 16 to 31 support that, which have keys of their own (SELECT 16)";

const SEVERAL: &str = "changes several keys in one step: this is not supported";

use Access::{Clears, Reads, Scans, Writes};
use Arity::{AtLeast, Exactly};

pub(super) static COMMANDS: &[Command] = &[
    server("ACL", AtLeast(2), connection::acl, "Returns the users"),
    connection("AUTH", AtLeast(2), connection::auth, "Authenticates the connection"),
    connection("CLIENT", AtLeast(2), connection::client, "Returns or names the connection"),
    connection("ECHO", Exactly(2), connection::echo, "Returns its argument"),
    connection("HELLO", AtLeast(1), connection::hello, "Negotiates the protocol version"),
    connection("PING", AtLeast(1), connection::ping, "Checks that the node answers"),
    connection("QUIT", AtLeast(1), connection::quit, "Closes the connection"),
    connection("RESET", Exactly(1), connection::reset, "Resets the connection"),
    connection("SELECT", Exactly(2), connection::select, "Chooses a database, 0 to 31"),
    connection("MULTI", Exactly(1), transaction::multi, "Begins a transaction"),
    connection("EXEC", Exactly(1), transaction::exec, "Carries out a transaction"),
    connection("DISCARD", Exactly(1), transaction::discard, "Drops a transaction"),
    connection("WATCH", AtLeast(2), transaction::watch, "Lets a transaction depend on a key"),
    connection("UNWATCH", Exactly(1), transaction::unwatch, "Forgets the watched key"),
    server("COMMAND", AtLeast(1), about::command, "Describes the commands"),
    server("CONFIG", AtLeast(2), about::config, "Returns settings"),
    server("TIME", Exactly(1), about::time, "Returns the time of day"),
    server("INFO", AtLeast(1), about::info, "Describes the node"),
    node("GET", Exactly(2), (Reads, Keys::First), read::get, "string", "Returns a value"),
    node("MGET", AtLeast(2), (Reads, Keys::All), read::mget, "string", "Returns several values"),
    node(
        "STRLEN",
        Exactly(2),
        (Reads, Keys::First),
        read::strlen,
        "string",
        "Returns the length of a value",
    ),
    node(
        "GETEX",
        AtLeast(2),
        (Writes, Keys::First),
        expiry::getex,
        "string",
        "Returns a value and sets its expiry",
    ),
    node(
        "GETDEL",
        Exactly(2),
        (Writes, Keys::First),
        keys::getdel,
        "string",
        "Returns a value and deletes it",
    ),
    node("SET", AtLeast(3), (Writes, Keys::First), write::set, "string", "Sets a value"),
    node(
        "SETEX",
        Exactly(4),
        (Writes, Keys::First),
        write::setex,
        "string",
        "Sets a value that expires",
    ),
    node(
        "PSETEX",
        Exactly(4),
        (Writes, Keys::First),
        write::psetex,
        "string",
        "Sets a value that expires",
    ),
    node(
        "MSET",
        AtLeast(3),
        (Writes, Keys::Pairs),
        write::mset,
        "string",
        "Sets several values, not atomically",
    ),
    node("DEL", AtLeast(2), (Writes, Keys::All), keys::del, "generic", "Deletes keys"),
    node("UNLINK", AtLeast(2), (Writes, Keys::All), keys::del, "generic", "Deletes keys"),
    node(
        "EXISTS",
        AtLeast(2),
        (Reads, Keys::All),
        keys::exists,
        "generic",
        "Counts the keys that exist",
    ),
    node(
        "TYPE",
        Exactly(2),
        (Reads, Keys::First),
        keys::kind,
        "generic",
        "Returns the type of a value",
    ),
    node(
        "EXPIRE",
        AtLeast(3),
        (Writes, Keys::First),
        expiry::expire,
        "generic",
        "Sets when a key expires, in seconds from now",
    ),
    node(
        "PEXPIRE",
        AtLeast(3),
        (Writes, Keys::First),
        expiry::expire,
        "generic",
        "Sets when a key expires, in milliseconds from now",
    ),
    node(
        "EXPIREAT",
        AtLeast(3),
        (Writes, Keys::First),
        expiry::expire,
        "generic",
        "Sets when a key expires, in seconds since 1970",
    ),
    node(
        "PEXPIREAT",
        AtLeast(3),
        (Writes, Keys::First),
        expiry::expire,
        "generic",
        "Sets when a key expires, in milliseconds since 1970",
    ),
    node(
        "TTL",
        Exactly(2),
        (Reads, Keys::First),
        expiry::ttl,
        "generic",
        "Returns the seconds until a key expires",
    ),
    node(
        "PTTL",
        Exactly(2),
        (Reads, Keys::First),
        expiry::pttl,
        "generic",
        "Returns the milliseconds until a key expires",
    ),
    node(
        "PERSIST",
        Exactly(2),
        (Writes, Keys::First),
        expiry::persist,
        "generic",
        "Removes the expiry of a key",
    ),
    node(
        "GETRANGE",
        Exactly(4),
        (Reads, Keys::First),
        read::getrange,
        "string",
        "Returns a part of a value",
    ),
    node(
        "SUBSTR",
        Exactly(4),
        (Reads, Keys::First),
        read::getrange,
        "string",
        "Returns a part of a value",
    ),
    node("KEYS", Exactly(2), (Scans, Keys::None), scan::keys, "generic", "Returns all keys"),
    node(
        "FLUSHDB",
        AtLeast(1),
        (Clears, Keys::None),
        flush::flushdb,
        "server",
        "Deletes all keys of the database",
    ),
    node(
        "FLUSHALL",
        AtLeast(1),
        (Clears, Keys::None),
        flush::flushall,
        "server",
        "Deletes all keys of all databases",
    ),
    node("SCAN", AtLeast(2), (Scans, Keys::None), scan::scan, "generic", "Iterates over the keys"),
    node(
        "DBSIZE",
        Exactly(1),
        (Scans, Keys::None),
        scan::dbsize,
        "server",
        "Estimates the number of keys",
    ),
    node(
        "STATOR.GET",
        AtLeast(3),
        (Reads, Keys::OfBucket),
        objects::get,
        "stator",
        "Returns a context and all siblings",
    ),
    node(
        "STATOR.PUT",
        AtLeast(5),
        (Writes, Keys::OfBucket),
        objects::put,
        "stator",
        "Stores a value and returns its context",
    ),
    node(
        "STATOR.DEL",
        AtLeast(4),
        (Writes, Keys::OfBucket),
        objects::delete,
        "stator",
        "Deletes the versions that a context covers",
    ),
    node(
        "STATOR.LOCATE",
        Exactly(3),
        (Reads, Keys::OfBucket),
        objects::locate,
        "stator",
        "Returns where an object is stored",
    ),
    strong("SETNX", Exactly(3), strong::setnx, "Sets a value if the key does not exist"),
    scripting("EVAL", script::eval, "Runs a script on one key"),
    scripting("EVALSHA", script::evalsha, "Runs a script that the node knows"),
    server("SCRIPT", AtLeast(2), script::script, "Keeps scripts, and tells which are known"),
    strong("GETSET", Exactly(3), strong::alone, "Sets a value and returns the old one"),
    strong("APPEND", Exactly(3), strong::alone, "Appends to a value"),
    strong("SETRANGE", Exactly(4), strong::setrange, "Overwrites a part of a value"),
    counter("INCR", Exactly(2), counter::incr, "Adds 1 to a number"),
    counter("INCRBY", Exactly(3), counter::incrby, "Adds to a number"),
    counter("INCRBYFLOAT", Exactly(3), counter::incrbyfloat, "Adds to a decimal fraction"),
    counter("DECR", Exactly(2), counter::decr, "Subtracts 1 from a number"),
    counter("DECRBY", Exactly(3), counter::decrby, "Subtracts from a number"),
    typed("HSET", AtLeast(4), Writes, "Sets fields"),
    typed("HMSET", AtLeast(4), Writes, "Sets fields"),
    typed("HGET", Exactly(3), Reads, "Returns a field"),
    typed("HMGET", AtLeast(3), Reads, "Returns several fields"),
    typed("HGETALL", Exactly(2), Reads, "Returns all fields and values"),
    typed("HDEL", AtLeast(3), Writes, "Removes fields"),
    typed("HINCRBY", Exactly(4), Writes, "Adds to a field"),
    typed("HINCRBYFLOAT", Exactly(4), Writes, "Adds a fraction to a field"),
    typed("HLEN", Exactly(2), Reads, "Counts the fields"),
    typed("HKEYS", Exactly(2), Reads, "Returns all fields"),
    typed("HVALS", Exactly(2), Reads, "Returns all values"),
    typed("HEXISTS", Exactly(3), Reads, "Says whether a field exists"),
    typed("HSTRLEN", Exactly(3), Reads, "Returns the length of a field"),
    typed("HRANDFIELD", AtLeast(2), Reads, "Returns fields at random"),
    typed("HSCAN", AtLeast(3), Reads, "Iterates over the fields"),
    typed("SADD", AtLeast(3), Writes, "Inserts members"),
    typed("SREM", AtLeast(3), Writes, "Removes members"),
    typed("SMEMBERS", Exactly(2), Reads, "Returns all members"),
    typed("SISMEMBER", Exactly(3), Reads, "Says whether a member exists"),
    typed("SMISMEMBER", AtLeast(3), Reads, "Says which members exist"),
    typed("SCARD", Exactly(2), Reads, "Counts the members"),
    typed("SRANDMEMBER", AtLeast(2), Reads, "Returns members at random"),
    typed("SSCAN", AtLeast(3), Reads, "Iterates over the members"),
    typed("PFADD", AtLeast(2), Writes, "Adds items to a distinct counter"),
    only_strong(typed("HSETNX", Exactly(4), Writes, "Sets a field if it does not exist")),
    only_strong(typed("SPOP", AtLeast(2), Writes, "Removes members at random")),
    typed("ZADD", AtLeast(4), Writes, "Sets scores"),
    typed("ZINCRBY", Exactly(4), Writes, "Adds to a score"),
    typed("ZREM", AtLeast(3), Writes, "Removes members"),
    typed("ZREMRANGEBYRANK", Exactly(4), Writes, "Removes members by rank"),
    typed("ZREMRANGEBYSCORE", Exactly(4), Writes, "Removes members by score"),
    typed("ZCARD", Exactly(2), Reads, "Counts the members"),
    typed("ZCOUNT", Exactly(4), Reads, "Counts members by score"),
    typed("ZSCORE", Exactly(3), Reads, "Returns a score"),
    typed("ZMSCORE", AtLeast(3), Reads, "Returns several scores"),
    typed("ZRANK", Exactly(3), Reads, "Returns a rank"),
    typed("ZREVRANK", Exactly(3), Reads, "Returns a rank from the top"),
    typed("ZRANGE", AtLeast(4), Reads, "Returns a range of members"),
    typed("ZREVRANGE", AtLeast(4), Reads, "Returns members from the top"),
    typed("ZRANGEBYSCORE", AtLeast(4), Reads, "Returns members by score"),
    typed("ZREVRANGEBYSCORE", AtLeast(4), Reads, "The same from the top"),
    typed("ZSCAN", AtLeast(3), Reads, "Iterates over the members"),
    only_strong(typed("ZPOPMIN", AtLeast(2), Writes, "Removes the lowest members")),
    only_strong(typed("ZPOPMAX", AtLeast(2), Writes, "Removes the highest members")),
    sorted_sets("ZINTERSTORE", "Stores the members that all sorted sets have"),
    sorted_sets("ZUNIONSTORE", "Stores the members that any sorted set has"),
    // Its patterns may name any key.
    node("SORT", AtLeast(2), (Scans, Keys::First), sort::sort, "generic", "Sorts members"),
    sets("SINTER", Reads, "Returns the members that all sets have"),
    sets("SUNION", Reads, "Returns the members that any set has"),
    sets("SDIFF", Reads, "Returns the members that only the first set has"),
    sets("SINTERSTORE", Writes, "Stores the members that all sets have"),
    sets("SUNIONSTORE", Writes, "Stores the members that any set has"),
    sets("SDIFFSTORE", Writes, "Stores the members that only the first set has"),
    node("SMOVE", Exactly(4), (Writes, Keys::Two), combined::smove, "set", "Moves a member"),
    node("PFCOUNT", AtLeast(2), (Reads, Keys::All), combined::pfcount, HLL, "Estimates a count"),
    node("PFMERGE", AtLeast(2), (Writes, Keys::All), combined::pfmerge, HLL, "Unites counters"),
    connection("SUBSCRIBE", AtLeast(2), subscribe::subscribe, "Listens for what happens to keys"),
    connection("PSUBSCRIBE", AtLeast(2), subscribe::subscribe, "Listens to channels by patterns"),
    connection("UNSUBSCRIBE", AtLeast(1), subscribe::unsubscribe, "Stops listening to channels"),
    connection("PUNSUBSCRIBE", AtLeast(1), subscribe::unsubscribe, "Stops listening by patterns"),
    nobody("MSETNX", SEVERAL),
    nobody("RENAME", SEVERAL),
    nobody("RENAMENX", SEVERAL),
];

#[cfg(test)]
mod tests;
