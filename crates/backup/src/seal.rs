//! Compresses files, and encrypts them if there is a key.

use std::io::{self, Write};

use argon2::{Algorithm, Argon2, Params, Version};
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use rand::TryRngCore;
use rand::rngs::OsRng;

/// The cost of a guess at the key: memory in KiB, and the number of passes over it. Unit tests derive thousands of keys.
const GUESS: (u32, u32) = if cfg!(test) { (8, 1) } else { (64 << 10, 3) };
/// The level of compression: more takes much longer, and saves little.
const LEVEL: i32 = 1;

/// The length of a salt.
pub(crate) const SALT: usize = 16;

/// Bytes from the system's random source.
pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    OsRng.try_fill_bytes(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// How the files of a target are written.
pub(crate) struct Seal(Option<RandomizedNonceKey>);

impl Seal {
    pub(crate) const fn plain() -> Self {
        Self(None)
    }

    pub(crate) const fn encrypts(&self) -> bool {
        self.0.is_some()
    }

    /// Encrypts with a key that is derived from this text.
    pub(crate) fn with_key(text: &[u8], salt: &[u8; SALT]) -> io::Result<Self> {
        let broken = |error: &dyn std::fmt::Display| io::Error::other(error.to_string());
        let params = Params::new(GUESS.0, GUESS.1, 1, None).map_err(|error| broken(&error))?;
        let mut key = [0; 32];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into(text, salt, &mut key)
            .map_err(|error| broken(&error))?;
        let key = RandomizedNonceKey::new(&AES_256_GCM, &key).map_err(|error| broken(&error))?;
        Ok(Self(Some(key)))
    }

    /// The contents of a file. `name` is what the file must be opened as.
    pub(crate) fn close(&self, name: &str, plain: &[u8]) -> io::Result<Vec<u8>> {
        self.close_pieces(name, plain.len(), [plain])
    }

    /// The same, for so many bytes that come in pieces.
    pub(crate) fn close_pieces(
        &self,
        name: &str,
        length: usize,
        pieces: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> io::Result<Vec<u8>> {
        let room = Vec::with_capacity(zstd::zstd_safe::compress_bound(length));
        let mut compressed = zstd::Encoder::new(room, LEVEL)?;
        // Nothing else shows that a manifest without encryption has changed.
        compressed.include_checksum(true)?;
        pieces.into_iter().try_for_each(|piece| compressed.write_all(piece.as_ref()))?;
        let mut bytes = compressed.finish()?;
        let Some(key) = &self.0 else { return Ok(bytes) };
        let nonce = key
            .seal_in_place_append_tag(Aad::from(name), &mut bytes)
            .map_err(|_| io::Error::other("the file can't be encrypted"))?;
        bytes.extend_from_slice(nonce.as_ref());
        Ok(bytes)
    }

    /// What was written into a file.
    pub(crate) fn open(&self, name: &str, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if let Some(key) = &self.0 {
            let wrong = || io::Error::new(io::ErrorKind::InvalidData, "it can't be decrypted");
            let end = bytes.len().checked_sub(NONCE_LEN).ok_or_else(wrong)?;
            let nonce = Nonce::try_assume_unique_for_key(&bytes[end..]).map_err(|_| wrong())?;
            bytes.truncate(end);
            let plain = key.open_in_place(nonce, Aad::from(name), &mut bytes);
            let length = plain.map_err(|_| wrong())?.len();
            bytes.truncate(length);
        }
        zstd::stream::decode_all(&bytes[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_and_name_open_a_file() {
        let text = "apples ".repeat(100);
        let seal = |key: &[u8]| Seal::with_key(key, &[7; SALT]).expect("a key");
        let closed = seal(b"key").close("a", text.as_bytes()).expect("memory");
        assert!(closed.len() < 100);
        let open = |seal: &Seal, name, bytes: &[u8]| seal.open(name, bytes.to_vec()).ok();
        assert_eq!(open(&seal(b"key"), "a", &closed).as_deref(), Some(text.as_bytes()));
        assert_eq!(open(&seal(b"key"), "b", &closed), None);
        assert_eq!(open(&seal(b"other"), "a", &closed), None);
        assert_eq!(open(&Seal::plain(), "a", &closed), None);
        assert_eq!(open(&seal(b"key"), "a", &closed[..5]), None);
    }
}
