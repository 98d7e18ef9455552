//! Loads, validates and generates the cluster secret.

use std::io::{Error, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rand::TryRngCore;
use rand::rngs::OsRng;
use stator_client::credential_file;
use stator_wire::secret::{ClientKey, Secret};
use zxcvbn::{Score, zxcvbn};

use crate::cli::ServeArgs;
use crate::config::{Layers, SECRET_FILE, Source};
use crate::failure::Failure;

/// A fixed salt that separates this derivation from any other use of the same passphrase.
const PASSPHRASE_SALT: &[u8] = b"stator 2026-12-18 secret of a passphrase";
/// The Argon2 cost: memory in KiB and number of passes.
const KDF_COST: (u32, u32) = (64 << 10, 10);
/// The minimum strength of a secret, as log10 of the estimated guesses. 16 random bytes exceed it; most
/// human-chosen secrets don't.
const MIN_GUESSES_LOG10: f64 = 20.5;

/// The warning about a secret that can be guessed.
pub(crate) const WEAK_SECRET_WARNING: &str = "the cluster secret can be guessed: anyone who has a client \
     key, or just a context, can test guesses on their own machine, and becomes an administrator \
     with the right one. Use a secret from `stator secret`, or from `stator secret --passphrase`";

/// The start of the placeholders in `packaging/kubernetes/secret.example.yaml`. They are long, but public.
const SAMPLE_PREFIX: &str = "replace-me";

/// A secret file has only a few lines, so a larger file must be the wrong one.
const MAX_FILE_BYTES: u64 = 64 * 1024;

/// The cluster's secrets, and where they came from.
pub(crate) struct SecretSource {
    /// The node's current secret, if one is configured.
    pub(crate) current: Option<String>,
    /// Other secrets that the node accepts.
    pub(crate) older: Vec<String>,
    pub(crate) source: Source,
}

impl SecretSource {
    /// Reads the secret from the first layer that has one.
    pub(crate) fn read(layers: &Layers) -> Result<Self, Failure> {
        let text = layers.variable("STATOR_SECRET");
        let secret_file = layers.variable("STATOR_SECRET_FILE");
        if text.is_some() && secret_file.is_some() {
            return Err(Failure::usage("STATOR_SECRET and STATOR_SECRET_FILE are both set")
                .with_advice("unset one of them"));
        }
        if let Some(text) = text {
            return parse(text, Source::Variable("STATOR_SECRET".into()));
        }
        if let Some(path) = secret_file {
            return read_secret_file(
                Path::new(path),
                Source::Variable("STATOR_SECRET_FILE".into()),
            );
        }
        if let Some((file, path)) = layers.file_entry(SECRET_FILE) {
            return read_secret_file(&relative_to(file, path), Source::File(file.to_owned()));
        }
        Ok(Self { current: None, older: Vec::new(), source: Source::Default })
    }
}

/// Resolves `path` relative to the settings `file` that contains it.
pub(super) fn relative_to(file: &Path, path: &str) -> PathBuf {
    file.parent().unwrap_or(Path::new("")).join(path)
}

fn read_secret_file(path: &Path, source: Source) -> Result<SecretSource, Failure> {
    parse(&read_private_file(path, "secret")?, source)
}

/// Reads a file, failing unless only its owner can access it.
fn read_private_file(path: &Path, label: &str) -> Result<String, Failure> {
    let read_error = |error: Error| {
        let failure =
            Failure::usage(format!("can't read the {label} file {}: {error}", path.display()));
        match advice(path, label, error.kind()) {
            Some(tip) => failure.with_advice(tip),
            None => failure,
        }
    };
    let metadata = std::fs::metadata(path).map_err(read_error)?;
    let mode = metadata.permissions().mode();
    if mode & 0o077 != 0 {
        return Err(Failure::usage(format!(
            "the {label} file {} can be read by other users (mode {:03o})",
            path.display(),
            mode & 0o777
        ))
        .with_advice(format!("chmod 600 {}", path.display())));
    }
    if metadata.len() > MAX_FILE_BYTES {
        return Err(Failure::usage(format!(
            "{} has {} bytes, which is too much for a {label} file",
            path.display(),
            metadata.len()
        )));
    }
    credential_file::read(path).map_err(read_error)
}

/// Returns advice for an unreadable file. Creating the file is suggested only if it is missing, because the
/// suggested command would overwrite an existing file.
fn advice(path: &Path, label: &str, error: ErrorKind) -> Option<String> {
    let flag = if label == "secret" { "" } else { "--client " };
    match error {
        ErrorKind::NotFound => Some(format!(
            "copy it from another node; for a new cluster, create one with: (umask 077; stator \
             secret {flag}> {})",
            path.display()
        )),
        ErrorKind::PermissionDenied => {
            Some("run the command as the file's owner or as root".to_owned())
        }
        _ => None,
    }
}

/// The first line is the current secret. Further lines are older secrets that are still accepted.
fn parse(text: &str, source: Source) -> Result<SecretSource, Failure> {
    let mut lines =
        text.split(['\n', '\r']).map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned);
    let Some(current) = lines.next() else {
        return Err(Failure::usage(format!("the cluster secret is empty ({source})"))
            .with_advice("create one with `stator secret`"));
    };
    let older: Vec<String> = lines.collect();
    if let Some(short) = older.iter().chain([&current]).find(|secret| secret.len() < 16) {
        return Err(Failure::usage(format!(
            "a cluster secret has only {} characters ({source}): at least 16 are required",
            short.len()
        ))
        .with_advice("create one with `stator secret`"));
    }
    Ok(SecretSource { current: Some(current), older, source })
}

/// Derives the token required for remote administration.
pub(crate) fn admin_token(secret: &str) -> String {
    Secret::new(secret.as_bytes()).admin_token()
}

/// Derives the admin token from the cluster secret in the environment, if there is one.
pub(crate) fn admin_token_from_env() -> Result<Option<String>, Failure> {
    Ok(secret_from_env()?.as_deref().map(admin_token))
}

/// Reads the cluster secret from the environment, if it is set.
pub(crate) fn secret_from_env() -> Result<Option<String>, Failure> {
    let layers = Layers::read(&ServeArgs::default(), std::env::vars_os())?;
    Ok(SecretSource::read(&layers)?.current)
}

/// Reads the native protocol's client key from `STATOR_CLIENT_KEY` or `STATOR_CLIENT_KEY_FILE`, if either is
/// set.
pub(crate) fn client_key_from_env() -> Result<Option<ClientKey>, Failure> {
    let (key_variable, file_variable) = ("STATOR_CLIENT_KEY", "STATOR_CLIENT_KEY_FILE");
    let layers = Layers::read(&ServeArgs::default(), std::env::vars_os())?;
    let (source, value) = match (layers.variable(key_variable), layers.variable(file_variable)) {
        (Some(_), Some(_)) => {
            return Err(Failure::usage(format!("{key_variable} and {file_variable} are both set"))
                .with_advice("unset one of them"));
        }
        (Some(value), None) => (key_variable, value.to_owned()),
        (None, Some(path)) => (file_variable, read_private_file(Path::new(path), "client key")?),
        (None, None) => return Ok(None),
    };
    let key = value.parse().map_err(|error| Failure::usage(format!("{source}: {error}")))?;
    Ok(Some(key))
}

/// Generates a secret: 32 random bytes as base64url.
pub(crate) fn generate() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    OsRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| Failure::new(format!("can't get random numbers: {error}")))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

/// Whether a secret is public, or short or common enough to be brute-forced.
pub(crate) fn is_guessable(secret: &str) -> bool {
    let guesses = |text: &str| zxcvbn(text, &["stator"]).guesses_log10();
    // zxcvbn's estimate is capped at 2^64 guesses, so also rate the two halves separately.
    let (first, second) = secret.split_at(secret.floor_char_boundary(secret.len() / 2));
    secret.starts_with(SAMPLE_PREFIX)
        || guesses(secret) < 19.0
        || guesses(first) + guesses(second) < MIN_GUESSES_LOG10
}

/// Derives a secret from a passphrase. The result is an ordinary text secret, so nodes, clients and commands
/// of every version derive the same keys from it, without having to repeat the expensive hashing.
pub(crate) fn derive_from_passphrase(passphrase: &str) -> Result<String, Failure> {
    let passphrase = passphrase.trim();
    if zxcvbn(passphrase, &["stator"]).score() < Score::Four {
        return Err(Failure::usage("the passphrase can be guessed")
            .with_advice("use at least five randomly chosen words, or run `stator secret` alone"));
    }
    let (memory, passes) = KDF_COST;
    let params = Params::new(memory, passes, 1, Some(32)).expect("they are within Argon2's bounds");
    let mut secret = [0; 32];
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(passphrase.as_bytes(), PASSPHRASE_SALT, &mut secret)
        .map_err(|error| Failure::new(format!("no secret could be derived: {error}")))?;
    Ok(URL_SAFE_NO_PAD.encode(secret))
}

#[cfg(test)]
mod tests;
