//! Compresses files, and encrypts them if there is a key.

use std::io::{self, Write};

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use rand::TryRngCore;
use rand::rngs::OsRng;

/// The Argon2 cost: memory in KiB and number of passes. Minimal in unit tests, which derive thousands of
/// keys.
const KDF_COST: (u32, u32) = if cfg!(test) { (8, 1) } else { (64 << 10, 3) };
/// Higher zstd levels take much longer and save little space.
const COMPRESSION_LEVEL: i32 = 1;

/// The length of a salt.
pub(crate) const SALT_LEN: usize = 16;

/// Follows the salt at the end of a file.
const SALT_MARK: &[u8] = b"stator backup salt";

/// The salt of a file from [`Seal::seal_with_salt`].
pub(crate) fn salt_of(file: &[u8]) -> Option<[u8; SALT_LEN]> {
    file.strip_suffix(SALT_MARK)?.last_chunk().copied()
}

/// Reads `N` bytes from the OS random number generator.
pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    OsRng.try_fill_bytes(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Compresses and optionally encrypts the files of a target.
pub(crate) struct Seal(Option<Cipher>);

struct Cipher {
    key: RandomizedNonceKey,
    salt: [u8; SALT_LEN],
}

impl Seal {
    pub(crate) const fn plain() -> Self {
        Self(None)
    }

    pub(crate) const fn is_encrypted(&self) -> bool {
        self.0.is_some()
    }

    /// Creates a seal whose encryption key is derived from `secret`.
    pub(crate) fn with_key(secret: &[u8], salt: &[u8; SALT_LEN]) -> io::Result<Self> {
        let to_io_error = |error: &dyn std::fmt::Display| io::Error::other(error.to_string());
        let params =
            Params::new(KDF_COST.0, KDF_COST.1, 1, None).map_err(|error| to_io_error(&error))?;
        let mut key = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(secret, salt, &mut key)
            .map_err(|error| to_io_error(&error))?;
        let key =
            RandomizedNonceKey::new(&AES_256_GCM, &key).map_err(|error| to_io_error(&error))?;
        Ok(Self(Some(Cipher { key, salt: *salt })))
    }

    pub(crate) fn salt(&self) -> Option<[u8; SALT_LEN]> {
        self.0.as_ref().map(|cipher| cipher.salt)
    }

    /// Like [`Self::seal`], but the file then opens with the key alone, since it ends in the salt.
    pub(crate) fn seal_with_salt(&self, name: &str, plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut bytes = self.seal(name, plain)?;
        if let Some(salt) = self.salt() {
            bytes.extend(salt);
            bytes.extend(SALT_MARK);
        }
        Ok(bytes)
    }

    /// Compresses and encrypts a file. An encrypted file can only be opened under the same `name`.
    pub(crate) fn seal(&self, name: &str, plain: &[u8]) -> io::Result<Vec<u8>> {
        self.seal_chunks(name, plain.len(), [plain])
    }

    /// Like [`Self::seal`], but takes the input as chunks that total `length` bytes.
    pub(crate) fn seal_chunks(
        &self,
        name: &str,
        length: usize,
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> io::Result<Vec<u8>> {
        let buffer = Vec::with_capacity(zstd::zstd_safe::compress_bound(length));
        let mut encoder = zstd::Encoder::new(buffer, COMPRESSION_LEVEL)?;
        // The checksum is the only way to detect corruption in an unencrypted manifest.
        encoder.include_checksum(true)?;
        chunks.into_iter().try_for_each(|chunk| encoder.write_all(chunk.as_ref()))?;
        let mut bytes = encoder.finish()?;
        let Some(Cipher { key, .. }) = &self.0 else { return Ok(bytes) };
        let nonce = key
            .seal_in_place_append_tag(Aad::from(name), &mut bytes)
            .map_err(|_| io::Error::other("the file can't be encrypted"))?;
        bytes.extend_from_slice(nonce.as_ref());
        Ok(bytes)
    }

    /// Decrypts and decompresses a file.
    pub(crate) fn open(&self, name: &str, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if let Some(Cipher { key, .. }) = &self.0 {
            if salt_of(&bytes).is_some() {
                bytes.truncate(bytes.len() - SALT_LEN - SALT_MARK.len());
            }
            let decrypt_error =
                || io::Error::new(io::ErrorKind::InvalidData, "it can't be decrypted");
            let end = bytes.len().checked_sub(NONCE_LEN).ok_or_else(decrypt_error)?;
            let nonce =
                Nonce::try_assume_unique_for_key(&bytes[end..]).map_err(|_| decrypt_error())?;
            bytes.truncate(end);
            let plain = key.open_in_place(nonce, Aad::from(name), &mut bytes);
            let length = plain.map_err(|_| decrypt_error())?.len();
            bytes.truncate(length);
        }
        zstd::stream::decode_all(&bytes[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_requires_same_key_and_name() {
        let text = "apples ".repeat(100);
        let seal = |key: &[u8]| Seal::with_key(key, &[7; SALT_LEN]).expect("a key");
        let sealed = seal(b"key").seal("a", text.as_bytes()).expect("memory");
        assert!(sealed.len() < 100);
        let open = |seal: &Seal, name, bytes: &[u8]| seal.open(name, bytes.to_vec()).ok();
        assert_eq!(open(&seal(b"key"), "a", &sealed).as_deref(), Some(text.as_bytes()));
        assert_eq!(open(&seal(b"key"), "b", &sealed), None);
        assert_eq!(open(&seal(b"other"), "a", &sealed), None);
        assert_eq!(open(&Seal::plain(), "a", &sealed), None);
        assert_eq!(open(&seal(b"key"), "a", &sealed[..5]), None);
    }
}
