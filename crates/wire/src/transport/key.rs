//! The key for one direction of a connection. It encrypts and decrypts numbered records.

use aws_lc_rs::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use bytes::BytesMut;
use snow::HandshakeState;

use super::{TAG_LEN, TransportError};
use crate::cipher::Cipher;

/// The number of records encrypted with one AES-256-GCM key before both sides rekey. An attacker's advantage
/// grows with the square of the number of blocks under one key. This limit allows at most 2^36 blocks, which
/// bounds the advantage at 2^-57 (as in RFC 8446, section 5.5).
const RECORDS_PER_KEY: u64 = 1 << 24;

/// A key from the handshake, used as the Noise specification says (revision 34).
pub(super) struct Key {
    cipher: Cipher,
    key: LessSafeKey,
}

impl Key {
    /// Splits a completed handshake into a send key and a receive key.
    pub(super) fn pair(
        mut noise: HandshakeState,
        cipher: Cipher,
    ) -> Result<(Self, Self), snow::Error> {
        if !noise.is_handshake_finished() {
            return Err(snow::error::StateProblem::HandshakeNotFinished.into());
        }
        let (dialler, accepter) = noise.dangerously_get_raw_split();
        let (dialler, accepter) = (Self::new(cipher, &dialler), Self::new(cipher, &accepter));
        Ok(if noise.is_initiator() { (dialler, accepter) } else { (accepter, dialler) })
    }

    fn new(cipher: Cipher, key: &[u8; 32]) -> Self {
        let algorithm = match cipher {
            Cipher::ChaChaPoly => &CHACHA20_POLY1305,
            Cipher::AesGcm => &AES_256_GCM,
        };
        let key = UnboundKey::new(algorithm, key).expect("both ciphers have keys of 32 bytes");
        Self { cipher, key: LessSafeKey::new(key) }
    }

    /// Appends the ciphertext of one record with at most [`super::MAX_PLAINTEXT`] bytes of plaintext.
    pub(super) fn seal(
        &mut self,
        number: u64,
        plaintext: &[u8],
        out: &mut BytesMut,
    ) -> Result<(), TransportError> {
        if number == u64::MAX {
            return Err(TransportError::Exhausted);
        }
        self.maybe_rekey(number);
        let start = out.len();
        out.extend_from_slice(plaintext);
        let (nonce, record) = (self.nonce(number), &mut out[start..]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), record);
        let tag = tag.expect("a record is far below the size limit of both ciphers");
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Appends the plaintext of one record. On error, the appended bytes must be discarded.
    pub(super) fn open(
        &mut self,
        number: u64,
        record: &[u8],
        out: &mut BytesMut,
    ) -> Result<(), TransportError> {
        let Some((ciphertext, tag)) = record.split_last_chunk::<TAG_LEN>() else {
            return Err(TransportError::Damaged);
        };
        self.maybe_rekey(number);
        let start = out.len();
        out.extend_from_slice(ciphertext);
        let (nonce, record) = (self.nonce(number), &mut out[start..]);
        let result = self.key.open_in_place_separate_tag(nonce, Aad::empty(), tag, record);
        result.map(drop).map_err(|_| TransportError::Damaged)
    }

    /// Rekeys if this record is the first of a new key period. The next key is the encryption of 32 zero
    /// bytes with the maximum nonce, which no record uses (Noise sections 4.2 and 11.3).
    fn maybe_rekey(&mut self, number: u64) {
        if self.cipher != Cipher::AesGcm || number == 0 || !number.is_multiple_of(RECORDS_PER_KEY) {
            return;
        }
        let mut next_key = [0; 32];
        let nonce = self.nonce(u64::MAX);
        let result = self.key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut next_key);
        let _tag = result.expect("32 bytes are far below GCM's size limit");
        *self = Self::new(self.cipher, &next_key);
    }

    /// Four zero bytes, then the record's number in the byte order that Noise specifies for the cipher
    /// (sections 12.3 and 12.4).
    fn nonce(&self, number: u64) -> Nonce {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&match self.cipher {
            Cipher::ChaChaPoly => number.to_le_bytes(),
            Cipher::AesGcm => number.to_be_bytes(),
        });
        Nonce::assume_unique_for_key(nonce)
    }
}

#[cfg(test)]
mod tests;
