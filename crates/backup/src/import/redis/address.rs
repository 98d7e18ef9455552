//! The address of a Redis, as `redis-cli -u` takes it: `redis://user:password@host:port/db`.

use std::ffi::OsStr;

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::keys::from_percent;

const PORT: u16 = 6379;

/// Where a Redis is, and whom it knows.
#[derive(Debug, PartialEq)]
pub struct Address {
    /// `host:port`
    pub(super) server: String,
    pub(super) is_encrypted: bool,
    /// The user, if it has a name, and its password.
    pub(super) credentials: Option<(Option<Bytes>, Bytes)>,
    pub(super) db: u64,
}

impl Address {
    /// The address in a text; none if it has none. `db` is the database of a flag.
    pub fn read(text: &str, db: Option<u64>) -> Option<Result<Self, Failure>> {
        let (scheme, rest) = text.split_once("://")?;
        let is_encrypted = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return None,
        };
        let read = Self::parts(rest, is_encrypted, db);
        Some(read.map_err(|why| {
            // The text may have a password.
            Failure::usage(format!("the address of Redis is not valid: {why}")).try_next(
                "write redis://USER:PASSWORD@HOST:PORT/DB, such as redis://127.0.0.1:6379/0",
            )
        }))
    }

    fn parts(rest: &str, is_encrypted: bool, db: Option<u64>) -> Result<Self, String> {
        let (credentials, place) = match rest.rsplit_once('@') {
            Some((credentials, place)) => (Some(credentials), place),
            None => (None, rest),
        };
        let (server, path) = place.split_once('/').unwrap_or((place, ""));
        let own = match path {
            "" => None,
            number => Some(
                number
                    .parse()
                    .map_err(|_| format!("{number:?} is not the number of a database"))?,
            ),
        };
        if own.is_some() && db.is_some() && own != db {
            return Err("it names another database than --db".to_owned());
        }
        let server: http::uri::Authority =
            server.parse().map_err(|error| format!("{server:?} is no host and port: {error}"))?;
        if server.host().is_empty() {
            return Err("the host is missing".to_owned());
        }
        let port = match server.port_u16() {
            Some(port) => port,
            None if server.as_str() == server.host() => PORT,
            None => return Err(format!("{:?} is no host and port", server.as_str())),
        };
        Ok(Self {
            server: format!("{}:{port}", server.host()),
            is_encrypted,
            credentials: credentials.map(credentials_of).transpose()?,
            db: own.or(db).unwrap_or(0),
        })
    }
}

/// `user:password`, or `:password`. A word alone is a password, as for `redis-cli`.
fn credentials_of(text: &str) -> Result<(Option<Bytes>, Bytes), String> {
    let decoded = |text: &str| {
        let read = from_percent(OsStr::new(text));
        read.map_err(|_| "write % in the password as %25".to_owned())
    };
    let (user, password) = text.split_once(':').unwrap_or(("", text));
    let user = (!user.is_empty()).then(|| decoded(user)).transpose()?;
    Ok((user, decoded(password)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, db: Option<u64>) -> Result<Address, String> {
        let read = Address::read(text, db).expect("it has the scheme of Redis");
        read.map_err(|failure| failure.cause().to_owned())
    }

    #[test]
    fn an_address_is_read_as_redis_cli_reads_it() {
        let plain = Address {
            server: "127.0.0.1:6379".into(),
            is_encrypted: false,
            credentials: None,
            db: 0,
        };
        assert_eq!(read("redis://127.0.0.1", None), Ok(plain));
        let full = Address {
            server: "[::1]:7000".into(),
            is_encrypted: true,
            credentials: Some((Some("mia".into()), "a@b:c/".into())),
            db: 3,
        };
        assert_eq!(read("rediss://mia:a%40b:c%2F@[::1]:7000/3", None), Ok(full));
        let word = read("redis://secret@host/", Some(2)).expect("an address");
        assert_eq!((word.credentials, word.db), (Some((None, "secret".into())), 2));
        assert!(Address::read("http://host", None).is_none());
        assert!(Address::read("folder", None).is_none());
    }

    #[test]
    fn what_is_wrong_with_an_address_is_said_without_its_password() {
        for (text, db, why) in [
            ("redis://:secret@host/x", None, "\"x\" is not the number"),
            ("redis://:secret@host/1", Some(2), "another database than --db"),
            ("redis://:secret@", None, "host"),
            ("redis://:secret%@host", None, "%25"),
            ("redis://:secret@host:port", None, "no host and port"),
        ] {
            let error = read(text, db).expect_err(text);
            assert!(error.contains(why) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
