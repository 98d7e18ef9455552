//! Connection commands: the handshake, authentication and per-connection settings.

use std::sync::Arc;

use bytes::Bytes;
use stator_core::access::{Permission, User, UserName};
use stator_redis::database::DATABASE_COUNT;
use stator_redis::{CommandResult, Failure, Protocol, Reply, parse_integer};

use super::info;
use super::subcommands::other_subcommand;
use crate::access::{Caller, Credentials, Requirement};
use crate::resp::api_state::ApiState;
use crate::resp::client::Client;

/// `QUIT`.
pub(super) fn quit(client: &mut Client) -> Reply {
    client.should_close = true;
    Reply::OK
}

/// `RESET`.
pub(super) fn reset(client: &mut Client) -> Reply {
    client.node.set_caller(Caller::Anonymous);
    *client = Client::new(client.id, Arc::clone(&client.node));
    Reply::Simple("RESET")
}

/// `SELECT index`.
pub(super) fn select(client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    let number = arguments.get(1).and_then(|text| parse_integer(text));
    let number = number.ok_or(Failure::NotAnInteger)?;
    let database = u8::try_from(number).ok().filter(|&database| database < DATABASE_COUNT);
    client.database = database.ok_or_else(|| Failure::err("DB index is out of range"))?;
    Ok(Reply::OK)
}

/// Extracts the credentials from `AUTH` or `HELLO`. As in Redis, the username defaults to `default`.
pub(crate) fn credentials<'a>(command: &str, arguments: &'a [Bytes]) -> Option<Credentials<'a>> {
    let credentials = |name: &'a [u8], password: &'a Bytes| {
        // Usernames are always UTF-8, so replace an invalid name with one that can't match.
        Credentials::Password(std::str::from_utf8(name).unwrap_or("\0"), password)
    };
    match (command, arguments) {
        ("AUTH", [_, password]) => Some(credentials(b"default", password)),
        ("AUTH", [_, name, password]) => Some(credentials(name, password)),
        ("HELLO", [_, _, rest @ ..]) => {
            // A client's name may be "auth" too.
            let names = rest.chunks(2).take_while(|pair| pair[0].eq_ignore_ascii_case(b"SETNAME"));
            let index = 2 * names.count();
            rest.get(index).filter(|word| word.eq_ignore_ascii_case(b"AUTH"))?;
            Some(credentials(rest.get(index + 1)?, rest.get(index + 2)?))
        }
        _ => None,
    }
}

/// `AUTH [username] password`. If the cluster has users, the connection has already signed the client in.
/// Otherwise this behaves like a Redis without passwords, where the default user accepts any password.
pub(super) fn auth(client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [_, _] | [_, _, _] if client.node.is_enforced() => Ok(Reply::OK),
        [_, _] => Err(Failure::err(
            "AUTH <password> called without any password configured for the default user. Are you \
             sure your configuration is correct?",
        )),
        [_, user, _] => log_in(client, user).map(|()| Reply::OK),
        _ => Err(Failure::Syntax),
    }
}

fn log_in(client: &Client, user: &[u8]) -> Result<(), Failure> {
    if user == b"default" || client.node.is_enforced() {
        Ok(())
    } else {
        Err(Failure::wrong_password())
    }
}

/// `ACL WHOAMI | USERS | LIST`.
pub(super) fn acl(api: &ApiState, client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    let subcommand = arguments.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    let access = Arc::clone(&api.backend.view().access);
    let require_operator = || client.node.require(Requirement::Cluster(Permission::Cluster));
    match (&subcommand[..], &arguments[2..]) {
        (b"WHOAMI", []) if client.node.is_enforced() => {
            Ok(Reply::text(client.node.caller().name()))
        }
        (b"WHOAMI", []) => Ok(Reply::text("default")),
        (b"USERS", []) => {
            require_operator()?;
            Ok(Reply::Array(access.users().map(|(name, _)| Reply::text(name.as_str())).collect()))
        }
        (b"LIST", []) => {
            require_operator()?;
            if !client.node.is_enforced() {
                return Ok(Reply::Array(vec![Reply::text("user default on nopass ~* &* +@all")]));
            }
            let line = |(name, user): (&UserName, &User)| {
                let grants: Vec<String> = user.active_grants().map(ToString::to_string).collect();
                Reply::text(format!("user {name} on {}", grants.join(" ")))
            };
            Ok(Reply::Array(access.users().map(line).collect()))
        }
        _ => other_subcommand("ACL", &["LIST", "USERS", "WHOAMI"], &arguments[1..]),
    }
}

/// `HELLO [version [AUTH username password] [SETNAME name]]`. If any part is invalid, nothing
/// changes.
pub(super) fn hello(api: &ApiState, client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    let protocol = match arguments.get(1) {
        None => client.protocol,
        Some(version) => match parse_integer(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(Failure::other("NOPROTO", "unsupported protocol version")),
            None => {
                let text = "Protocol version is not an integer or out of range";
                return Err(Failure::err(text));
            }
        },
    };
    let mut name = None;
    let mut rest = arguments.get(2..).unwrap_or_default();
    while let [word, after @ ..] = rest {
        rest = match after {
            [user, _password, after @ ..] if word.eq_ignore_ascii_case(b"AUTH") => {
                log_in(client, user)?;
                after
            }
            [new_name, after @ ..] if word.eq_ignore_ascii_case(b"SETNAME") => {
                name = Some(new_name);
                after
            }
            _ => {
                let word = String::from_utf8_lossy(word);
                return Err(Failure::err(format!("Syntax error in HELLO option '{word}'")));
            }
        };
    }
    if client.node.require(Requirement::User).is_err() {
        if let Some(denied) = client.node.missing_users() {
            return Err(denied.into());
        }
        return Err(Failure::other(
            "NOAUTH",
            "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        ));
    }
    if let Some(name) = name {
        client.set_name(name, &api.retained)?;
    }
    client.protocol = protocol;
    let pair = |key: &str, value| (Reply::text(key), value);
    Ok(Reply::Map(vec![
        pair("server", Reply::text("redis")),
        pair("version", Reply::text(info::REDIS_VERSION)),
        pair("proto", Reply::Integer(protocol.number())),
        pair("id", id(client)),
        pair("mode", Reply::text("standalone")),
        pair("role", Reply::text("master")),
        pair("modules", Reply::Array(Vec::new())),
    ]))
}

fn id(client: &Client) -> Reply {
    Reply::Integer(i64::try_from(client.id).unwrap_or(i64::MAX))
}

/// `CLIENT ID | GETNAME | SETNAME name | SETINFO option value`.
pub(super) fn client(api: &ApiState, client: &mut Client, arguments: &[Bytes]) -> CommandResult {
    let subcommand = arguments.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    let subcommand = String::from_utf8_lossy(&subcommand).into_owned();
    match (subcommand.as_str(), arguments.get(2..).unwrap_or_default()) {
        ("ID", []) => Ok(id(client)),
        ("GETNAME", []) if client.name.is_empty() => Ok(Reply::Null),
        ("GETNAME", []) => Ok(Reply::Bulk(client.name.clone())),
        ("SETNAME", [name]) => client.set_name(name, &api.retained).map(|()| Reply::OK),
        ("SETINFO", [option, value]) => set_info(option, value),
        ("ID" | "GETNAME" | "SETNAME" | "SETINFO", _) => {
            Err(Failure::wrong_arity(&format!("client|{subcommand}")))
        }
        _ => {
            let usage = ["GETNAME", "ID", "SETINFO <option> <value>", "SETNAME <name>"];
            other_subcommand("CLIENT", &usage, &arguments[1..])
        }
    }
}

/// `CLIENT SETINFO`. The value is ignored, but validated as in Redis.
fn set_info(option: &Bytes, value: &Bytes) -> CommandResult {
    let name = String::from_utf8_lossy(option).into_owned();
    let is_known = ["lib-name", "lib-ver"].iter().any(|known| name.eq_ignore_ascii_case(known));
    if !is_known {
        return Err(Failure::err(format!("Unrecognized option '{name}'")));
    }
    if !value.iter().all(u8::is_ascii_graphic) {
        let text = format!("{name} cannot contain spaces, newlines or special characters.");
        return Err(Failure::err(text));
    }
    Ok(Reply::OK)
}
