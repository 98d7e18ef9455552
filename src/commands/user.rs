//! `stator user`: creates, changes, removes and lists users.

use std::io::{self, IsTerminal};
use std::path::Path;

use stator_client::{
    Client, ClientError, SecretDocument, UserChanges, UserDocument, credential_file,
};

use crate::cli::{UserCommand, UserSettings};
use crate::connection::warn_if_padded;
use crate::failure::{CommandResult, Exit, Failure};
use crate::{output, prompt};

pub(super) async fn run(command: UserCommand) -> CommandResult {
    let (document, json) = match command {
        UserCommand::List(connection) => {
            let document = connection.admin_client().await?.users().await?;
            if connection.json {
                output::json(&document)?;
            } else {
                list(&document.users)?;
                if !document.enforced {
                    anstream::eprintln!(
                        "note: there are no users, so clients on loopback may do everything"
                    );
                }
            }
            return Ok(Exit::Success);
        }
        UserCommand::Remove { name, connection, .. } => {
            let client = connection.admin_client().await?;
            if let Some(name) = name {
                client.remove_user(&name).await?;
                warn_if_no_administrator(&client, None).await;
            } else {
                client.remove_all_users().await?;
                anstream::eprintln!(
                    "there are no users any more: clients on loopback may do everything, and others need the cluster secret"
                );
            }
            return Ok(Exit::Success);
        }
        UserCommand::Add { name, settings, connection } => {
            let mut changes = changes(settings)?;
            let is_reserved = matches!(&*name, "native" | "anonymous");
            if changes.password.is_none() && !changes.token && !is_reserved {
                changes.password = Some(prompt_new_password(&name)?);
            }
            let client = connection.admin_client().await?;
            let user = client.add_user(&name, &changes).await?;
            warn_if_no_administrator(&client, Some(&user)).await;
            (user, connection.json)
        }
        UserCommand::Set { name, settings, revoke, keep_passwords, remove_secret, connection } => {
            let changes = UserChanges {
                revoke,
                keep_passwords,
                remove_secrets: remove_secret,
                ..changes(settings)?
            };
            if changes == UserChanges::default() {
                return Err(Failure::usage("nothing to change is named").with_advice(
                    "name it, such as --grant read:carts; `stator user set --help` lists all",
                ));
            }
            let client = connection.admin_client().await?;
            let user = client.set_user(&name, &changes).await?;
            warn_if_no_administrator(&client, Some(&user)).await;
            (user, connection.json)
        }
    };
    if json {
        output::json(&document)?;
        return Ok(Exit::Success);
    }
    match &document.token {
        // Print only the token on stdout, so that it can be redirected to a file.
        Some(token) => {
            let id = document.secrets.last().map(|secret| &*secret.id).unwrap_or_default();
            anstream::eprintln!("Token {id} of {}, which is shown only now:", document.name);
            output::line(token)?;
        }
        None => list(std::slice::from_ref(&document))?,
    }
    Ok(Exit::Success)
}

/// Warns if no user can manage users, which leaves the cluster secret as the only way to do so.
async fn warn_if_no_administrator(client: &Client, changed: Option<&UserDocument>) {
    let is_admin = |user: &UserDocument| user.grants.iter().any(|grant| grant == "cluster");
    if changed.is_some_and(is_admin) {
        return;
    }
    let is_missing = match client.users().await {
        Ok(response) => response.enforced && !response.users.iter().any(is_admin),
        // Creating the first user turned on authentication, so this anonymous client is now rejected.
        Err(ClientError::Problem(problem)) => problem.status == 401,
        Err(_) => false,
    };
    if is_missing {
        anstream::eprintln!(
            "note: no user has the cluster permission, so only the cluster's secret lets you change users from now on"
        );
    }
}

fn changes(settings: UserSettings) -> Result<UserChanges, Failure> {
    // Before the request, since a token is shown only once.
    if settings.token {
        crate::private_files::restrict_stdout()?;
    }
    Ok(UserChanges {
        grant: settings.grant,
        password: settings.password_file.as_deref().map(read_password).transpose()?,
        token: settings.token,
        requests_per_second: settings.requests_per_second,
        max_object_bytes: settings.max_object_bytes,
        ..UserChanges::default()
    })
}

/// Reads a password from the first line of a file, or of stdin if `path` is `-`.
fn read_password(path: &Path) -> Result<String, Failure> {
    let text = if path == Path::new("-") {
        credential_file::read_from(io::stdin())
    } else {
        credential_file::read(path)
    };
    let line = text.and_then(|text| credential_file::first_line(&text).map(str::to_owned));
    line.inspect(|password| warn_if_padded(password)).map_err(|error| {
        Failure::usage(format!("can't read the password file {}: {error}", path.display()))
            .with_advice("name a file that has the password on its first line")
    })
}

/// Prompts twice for a new user's password, without echo.
fn prompt_new_password(name: &str) -> Result<String, Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!("{name} needs a password or a token"))
            .with_advice("name a file with --password-file FILE, or create a token with --token"));
    }
    let read_hidden = |text: &str| {
        prompt::read_hidden(text)
            .map_err(|error| Failure::new(format!("can't read the password: {error}")))
    };
    let password = read_hidden(&format!("New password of {name}: "))?;
    if password.is_empty() {
        return Err(Failure::usage("the password is empty"));
    }
    if password != read_hidden("The same again: ")? {
        return Err(Failure::usage("the two passwords differ"));
    }
    Ok(password)
}

/// Formats permissions in `--grant` syntax, grouped by key scope.
fn format_grants(grants: &[String]) -> String {
    const ALL: [&str; 5] = ["read", "write", "delete", "list", "admin"];
    let mut groups: Vec<(Option<&str>, Vec<&str>)> = Vec::new();
    for grant in grants {
        let (permission, keys) = match grant.split_once(':') {
            Some((permission, keys)) => (permission, Some(keys)),
            None => (grant.as_str(), None),
        };
        match groups.iter_mut().find(|(group_keys, _)| keys.is_some() && *group_keys == keys) {
            Some((_, permissions)) => permissions.push(permission),
            None => groups.push((keys, vec![permission])),
        }
    }
    let formatted = groups.into_iter().map(|(keys, permissions)| {
        let has_all = ALL.iter().all(|permission| permissions.contains(permission));
        let permissions = if has_all { "all".to_owned() } else { permissions.join(",") };
        keys.map_or(permissions.clone(), |keys| format!("{permissions}:{keys}"))
    });
    formatted.collect::<Vec<_>>().join(" ")
}

fn list(users: &[UserDocument]) -> Result<(), Failure> {
    let mut table = output::table([
        "user",
        "permissions",
        "passwords and tokens",
        "requests/s",
        "largest value",
    ]);
    for user in users {
        let describe =
            |secret: &SecretDocument| format!("{} {} ({})", secret.kind, secret.id, secret.created);
        let secrets = user.secrets.iter().map(describe);
        table.add_row([
            user.name.clone(),
            format_grants(&user.grants),
            secrets.collect::<Vec<_>>().join(", "),
            user.requests_per_second.map_or_else(String::new, |limit| limit.to_string()),
            user.max_object_bytes.map_or_else(String::new, output::size),
        ]);
    }
    output::print_table(&table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_are_grouped_by_scope() {
        let grants = ["read:a/b:c", "read:*", "write:a/b:c", "monitor", "cluster"];
        let grants = grants.map(str::to_owned);
        assert_eq!(format_grants(&grants), "read,write:a/b:c read:* monitor cluster");
        let all = ["read:x", "write:x", "delete:x", "list:x", "admin:x"].map(str::to_owned);
        assert_eq!(format_grants(&all), "all:x");
    }
}
