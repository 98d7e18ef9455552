//! A Redis URL: `redis://user@host:port/db`. The password comes from the environment, since other accounts can read a
//! command's arguments.

use std::ffi::OsStr;

use bytes::Bytes;
use stator_tool::failure::Failure;
use stator_tool::keys::from_percent;

/// The variable with the password, which `redis-cli` reads too.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";
const DEFAULT_PORT: u16 = 6379;

/// A Redis server's address, credentials and database.
#[derive(Debug, PartialEq)]
pub struct Address {
    /// `host:port`
    pub(super) server: String,
    pub(super) is_encrypted: bool,
    /// The optional user name, and the password.
    pub(super) credentials: Option<(Option<Bytes>, Bytes)>,
    /// `None` if the user has named none, which means 0.
    pub(super) db: Option<u64>,
}

impl Address {
    /// Parses a Redis URL, or returns `None` if `text` has no Redis scheme. `db` is the value of `--db`.
    pub fn parse(text: &str, db: Option<u64>) -> Option<Result<Self, Failure>> {
        Self::parse_with(text, db, std::env::var(PASSWORD_VARIABLE).ok().map(Bytes::from))
    }

    fn parse_with(
        text: &str,
        db: Option<u64>,
        password: Option<Bytes>,
    ) -> Option<Result<Self, Failure>> {
        let (scheme, rest) = text.split_once("://")?;
        let is_encrypted = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return None,
        };
        let result = Self::parse_parts(rest, is_encrypted, db, password);
        Some(result.map_err(|reason| {
            // Don't echo the text, since it may contain a password.
            Failure::usage(format!("the address of Redis is not valid: {reason}")).with_advice(
                format!("write redis://HOST:PORT/DB or redis://USER@HOST:PORT/DB, and put the password in {PASSWORD_VARIABLE}"),
            )
        }))
    }

    fn parse_parts(
        rest: &str,
        is_encrypted: bool,
        db: Option<u64>,
        password: Option<Bytes>,
    ) -> Result<Self, String> {
        let (user, location) = match rest.rsplit_once('@') {
            Some((user, location)) => (Some(user), location),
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
            credentials: credentials(user, password)?,
            db: url_db.or(db),
        })
    }
}

/// Combines the text before a URL's `@` with the password from the environment. Without that, even a single word is
/// a password, as in `redis-cli`.
fn credentials(
    user: Option<&str>,
    password: Option<Bytes>,
) -> Result<Option<(Option<Bytes>, Bytes)>, String> {
    let Some(user) = user else { return Ok(password.map(|password| (None, password))) };
    match password {
        Some(password) if !user.contains(':') => {
            let user = from_percent(OsStr::new(user)).map_err(|_| "write % in the user as %25")?;
            Ok(Some((Some(user), password)))
        }
        _ => {
            Err("it has a password, which other accounts can see in the list of processes"
                .to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, db: Option<u64>) -> Result<Address, String> {
        let result = Address::parse_with(text, db, None).expect("it has the scheme of Redis");
        result.map_err(|failure| failure.cause().to_owned())
    }

    #[test]
    fn takes_the_password_from_the_environment() {
        let plain = Address {
            server: "127.0.0.1:6379".into(),
            is_encrypted: false,
            credentials: None,
            db: None,
        };
        assert_eq!(parse("redis://127.0.0.1", None), Ok(plain));
        let full = Address {
            server: "[::1]:7000".into(),
            is_encrypted: true,
            credentials: Some((Some("mia".into()), "a@b:c/".into())),
            db: Some(3),
        };
        let with_password = |text| {
            Address::parse_with(text, Some(3), Some("a@b:c/".into())).expect("it has the scheme")
        };
        assert_eq!(with_password("rediss://mia@[::1]:7000/3").ok(), Some(full));
        let password_only = with_password("redis://host/").expect("an address");
        assert_eq!(
            (password_only.credentials, password_only.db),
            (Some((None, "a@b:c/".into())), Some(3))
        );
        assert!(with_password("redis://mia:secret@host").is_err());
        assert!(Address::parse("http://host", None).is_none());
        assert!(Address::parse("folder", None).is_none());
    }

    #[test]
    fn errors_do_not_leak_password() {
        for (text, db, reason) in [
            ("redis://:secret@host/x", None, "\"x\" is not the number"),
            ("redis://:secret@host/1", Some(2), "another database than --db"),
            ("redis://:secret@", None, "host"),
            ("redis://:secret%@host", None, "list of processes"),
            ("redis://secret@host", None, "list of processes"),
            ("redis://:secret@host:port", None, "not a valid host and port"),
        ] {
            let error = parse(text, db).expect_err(text);
            assert!(error.contains(reason) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
