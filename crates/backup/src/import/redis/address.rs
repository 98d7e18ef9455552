//! A Redis URL, as accepted by `redis-cli -u`: `redis://user:password@host:port/db`.

use std::ffi::OsStr;

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::keys::from_percent;

const DEFAULT_PORT: u16 = 6379;

/// A Redis server's address, credentials and database.
#[derive(Debug, PartialEq)]
pub struct Address {
    /// `host:port`
    pub(super) server: String,
    pub(super) is_encrypted: bool,
    /// The optional user name, and the password.
    pub(super) credentials: Option<(Option<Bytes>, Bytes)>,
    pub(super) db: u64,
}

impl Address {
    /// Parses a Redis URL, or returns `None` if `text` has no Redis scheme. `db` is the value of `--db`.
    pub fn parse(text: &str, db: Option<u64>) -> Option<Result<Self, Failure>> {
        let (scheme, rest) = text.split_once("://")?;
        let is_encrypted = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return None,
        };
        let result = Self::parse_parts(rest, is_encrypted, db);
        Some(result.map_err(|reason| {
            // Don't echo the text, since it may contain a password.
            Failure::usage(format!("the address of Redis is not valid: {reason}")).with_advice(
                "write redis://USER:PASSWORD@HOST:PORT/DB, such as redis://127.0.0.1:6379/0",
            )
        }))
    }

    fn parse_parts(rest: &str, is_encrypted: bool, db: Option<u64>) -> Result<Self, String> {
        let (credentials, location) = match rest.rsplit_once('@') {
            Some((credentials, location)) => (Some(credentials), location),
            None => (None, rest),
        };
        let (server, path) = location.split_once('/').unwrap_or((location, ""));
        let url_db = match path {
            "" => None,
            number => Some(
                number
                    .parse()
                    .map_err(|_| format!("{number:?} is not the number of a database"))?,
            ),
        };
        if url_db.is_some() && db.is_some() && url_db != db {
            return Err("it names another database than --db".to_owned());
        }
        let server: http::uri::Authority = server
            .parse()
            .map_err(|error| format!("{server:?} is not a valid host and port: {error}"))?;
        if server.host().is_empty() {
            return Err("the host is missing".to_owned());
        }
        let port = match server.port_u16() {
            Some(port) => port,
            None if server.as_str() == server.host() => DEFAULT_PORT,
            None => return Err(format!("{:?} is not a valid host and port", server.as_str())),
        };
        Ok(Self {
            server: format!("{}:{port}", server.host()),
            is_encrypted,
            credentials: credentials.map(parse_credentials).transpose()?,
            db: url_db.or(db).unwrap_or(0),
        })
    }
}

/// Parses `user:password` or `:password`. A single word is a password, as in `redis-cli`.
fn parse_credentials(text: &str) -> Result<(Option<Bytes>, Bytes), String> {
    let decode = |text: &str| {
        let result = from_percent(OsStr::new(text));
        result.map_err(|_| "write % in the password as %25".to_owned())
    };
    let (user, password) = text.split_once(':').unwrap_or(("", text));
    let user = (!user.is_empty()).then(|| decode(user)).transpose()?;
    Ok((user, decode(password)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, db: Option<u64>) -> Result<Address, String> {
        let result = Address::parse(text, db).expect("it has the scheme of Redis");
        result.map_err(|failure| failure.cause().to_owned())
    }

    #[test]
    fn parses_urls_like_redis_cli() {
        let plain = Address {
            server: "127.0.0.1:6379".into(),
            is_encrypted: false,
            credentials: None,
            db: 0,
        };
        assert_eq!(parse("redis://127.0.0.1", None), Ok(plain));
        let full = Address {
            server: "[::1]:7000".into(),
            is_encrypted: true,
            credentials: Some((Some("mia".into()), "a@b:c/".into())),
            db: 3,
        };
        assert_eq!(parse("rediss://mia:a%40b:c%2F@[::1]:7000/3", None), Ok(full));
        let password_only = parse("redis://secret@host/", Some(2)).expect("an address");
        assert_eq!(
            (password_only.credentials, password_only.db),
            (Some((None, "secret".into())), 2)
        );
        assert!(Address::parse("http://host", None).is_none());
        assert!(Address::parse("folder", None).is_none());
    }

    #[test]
    fn errors_do_not_leak_password() {
        for (text, db, reason) in [
            ("redis://:secret@host/x", None, "\"x\" is not the number"),
            ("redis://:secret@host/1", Some(2), "another database than --db"),
            ("redis://:secret@", None, "host"),
            ("redis://:secret%@host", None, "%25"),
            ("redis://:secret@host:port", None, "not a valid host and port"),
        ] {
            let error = parse(text, db).expect_err(text);
            assert!(error.contains(reason) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
