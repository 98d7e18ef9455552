//! Negotiates a record cipher that is fast on both sides of a connection.
//!
//! ChaCha20-Poly1305, which the handshake uses, is fast on any processor. AES-256-GCM is several times faster
//! with hardware support, and several times slower without it. So each side advertises its fastest cipher in
//! its hello.
//!
//! Invariant: both sides derive the same cipher from the two hellos. The hellos can't be altered without the
//! secret, so an attacker can't force a different cipher.

/// The record ciphers, ordered by wire number. A node that offers a cipher also supports all lower-numbered
/// ciphers, so that older nodes can connect to newer ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cipher {
    /// ChaCha20-Poly1305, which all nodes support.
    ChaChaPoly,
    /// AES-256-GCM, for processors with AES instructions.
    AesGcm,
}

impl Cipher {
    /// The fastest cipher on this machine.
    pub fn fastest() -> Self {
        if has_aes_instructions() { Self::AesGcm } else { Self::ChaChaPoly }
    }

    /// Picks the cipher for a connection, given each side's offer.
    pub fn negotiate(self, peer: Self) -> Self {
        self.min(peer)
    }

    pub(crate) const fn number(self) -> u32 {
        match self {
            Self::ChaChaPoly => 0,
            Self::AesGcm => 1,
        }
    }

    /// Decodes a peer's offer. Releases without cipher negotiation send 0. An unknown number maps to the
    /// highest known cipher, since a future release supports all ciphers below the one it offers.
    pub(crate) const fn from_number(number: u32) -> Self {
        match number {
            0 => Self::ChaChaPoly,
            _ => Self::AesGcm,
        }
    }
}

/// Whether the processor has AES and carry-less multiplication instructions. Mirrors the cryptography
/// library's own check.
fn has_aes_instructions() -> bool {
    #[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
    return std::is_x86_feature_detected!("aes") && std::is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

#[cfg(test)]
mod tests {
    use super::Cipher::{self, AesGcm, ChaChaPoly};

    #[test]
    fn negotiation_is_symmetric_and_aes_needs_both_sides() {
        for (local, peer) in [(ChaChaPoly, ChaChaPoly), (ChaChaPoly, AesGcm), (AesGcm, AesGcm)] {
            assert_eq!(local.negotiate(peer), peer.negotiate(local));
            assert_eq!(local.negotiate(peer), local);
        }
    }

    #[test]
    fn number_round_trips_and_unknown_maps_to_newest() {
        for cipher in [ChaChaPoly, AesGcm] {
            assert_eq!(Cipher::from_number(cipher.number()), cipher);
        }
        assert_eq!(Cipher::from_number(7), AesGcm);
    }
}
