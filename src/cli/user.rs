//! Flags for `stator user`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use stator_client::human;

use crate::cli::Connection;

/// `stator user …`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user
    ///
    /// Once a user exists, clients must sign in, except for requests permitted to the user anonymous. Clients
    /// with the client key act as the user native. Without --password-file or --token, this prompts for a
    /// password.
    #[command(after_help = "Examples:\n  \
        stator user add ann --grant all:* --grant cluster\n  \
        stator user add billing --token --grant read,write,delete,list:invoices > token")]
    Add {
        /// The user's name
        name: String,
        #[command(flatten)]
        settings: UserSettings,
        #[command(flatten)]
        connection: Connection,
    },
    /// Change a user; unspecified settings are kept
    ///
    /// A new password invalidates the old ones unless you add --keep-passwords. Tokens stay valid until you
    /// remove them.
    #[command(after_help = "Examples:\n  \
        stator user set ann --grant write:carts --revoke read:orders\n  \
        stator user set billing --token > new-token\n  \
        stator user set billing --remove-secret 6a2b3c4d00f31e07")]
    Set {
        /// The user's name
        name: String,
        #[command(flatten)]
        settings: UserSettings,
        /// Revoke these permissions; may be repeated
        #[arg(long, value_name = "PERMISSIONS:KEYS")]
        revoke: Vec<String>,
        /// Keep old passwords valid alongside the new one, until they are removed
        #[arg(long)]
        keep_passwords: bool,
        /// Remove a password or token by the id that `stator user list` shows; may be repeated
        #[arg(long, value_name = "ID")]
        remove_secret: Vec<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Remove a user; this also applies to open connections
    #[command(visible_alias = "rm", alias = "delete")]
    Remove {
        /// The user's name
        #[arg(required_unless_present = "all")]
        name: Option<String>,
        /// Remove all users, which turns access control off
        #[arg(long, conflicts_with = "name")]
        all: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// List all users with their permissions, passwords and tokens
    #[command(visible_alias = "ls")]
    List(Connection),
}

/// A user's permissions, credentials and limits.
#[derive(Args, Clone, Debug)]
pub(crate) struct UserSettings {
    /// Permissions and the keys that they apply to, such as read:carts, read,write:carts/eu/ or all:*; may be
    /// repeated
    ///
    /// read, write, delete and list apply to keys, and admin to buckets; all means these five. monitor,
    /// backup and cluster apply to the whole cluster and take no keys.
    #[arg(long, value_name = "PERMISSIONS:KEYS")]
    pub(crate) grant: Vec<String>,
    /// A file with the user's password in its first line; - reads stdin
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// Create a token for a program, and print it
    #[arg(long, conflicts_with = "password_file")]
    pub(crate) token: bool,
    /// The user's limit of requests per second on each node; 0 for no limit
    #[arg(long, value_name = "N")]
    pub(crate) requests_per_second: Option<u32>,
    /// The largest value that the user may store, such as 64KiB; 0 for the nodes' own limit
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(crate) max_object_bytes: Option<u64>,
}

fn parse_size(text: &str) -> Result<u64, String> {
    human::bytes(text).ok_or_else(|| "write bytes, or a size such as 64KiB".to_owned())
}
