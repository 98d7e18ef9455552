//! The handshake: two messages, after which both nodes know each other and share fresh keys.
//!
//! Noise, pattern NNpsk0 (`-> psk, e` then `<- e, ee`), with the pre-shared key derived from the
//! cluster secret. Each message is a length (u16, big-endian, at most [`MAX_MESSAGE`]) and a Noise
//! message whose payload is a [`Hello`] or a [`Refusal`].
//!
//! ```text
//! dialler                                   accepter
//! Initiator::new      -- hello -->          Responder::accept
//! Initiator::finish   <-- hello or refusal  Responder::reply, or Responder::refuse
//! ```
//!
//! Clients use the same handshake with their own key ([`client`]). The dialler's privileges depend only on
//! the key that decrypts its first message ([`accept_any`]), not on anything that it claims.
//!
//! Invariant: a peer is trusted only once it has proved that it knows the secret. The dialler has that proof
//! when the response decrypts. For the accepter, the first message proves nothing, because it may be a
//! replay. The accepter may respond, but must not act on the hello until the connection's first record has
//! been decrypted ([`Opener::has_opened`](crate::transport::Opener::has_opened)).

pub mod client;

use bytes::{BufMut, Bytes, BytesMut};
use snow::{Builder, HandshakeState};

use self::client::ClientResponder;
use crate::cipher::Cipher;
use crate::error::WireError;
use crate::hello::{Hello, ProtocolMismatch, Refusal, RefusalCode};
use crate::proto::hello::{Greeting, decode_greeting, encode_greeting};
use crate::secret::Keyring;
use crate::transport::Transport;

/// The maximum size of a handshake message, far more than a hello needs. The first two bytes of HTTP, TLS or
/// SSH parse as a larger length, so those protocols are rejected immediately.
pub const MAX_MESSAGE: usize = 4096;

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
/// The length of a message's header in bytes.
const HEADER_LEN: usize = size_of::<u16>();
/// A public key and a tag, which Noise adds to the payload of either message.
const OVERHEAD: usize = 32 + 16;

/// Why a handshake failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The message can't be decrypted with any of this node's secrets.
    #[error(
        "the peer does not have this cluster's secret: give both nodes the same one (STATOR_SECRET, STATOR_SECRET_FILE or secret_file)"
    )]
    WrongSecret,
    /// The connection closed without a response. Reported by the code that owns the socket.
    #[error(
        "the peer closed the connection without an answer: most likely its cluster secret differs (STATOR_SECRET, STATOR_SECRET_FILE or secret_file); its log says more"
    )]
    NoResponse,
    #[error(
        "the other side does not speak Stator's peer protocol: does the address belong to another port or program?"
    )]
    ForeignProtocol,
    #[error("the peer refuses this node: {text}")]
    Refused {
        code: RefusalCode,
        /// The reason given by the peer.
        text: String,
    },
    /// The nodes share no version of the protocol.
    #[error(transparent)]
    Protocol(#[from] ProtocolMismatch),
    /// The peer has the secret but sent a hello that can't be decoded.
    #[error("the peer's hello can't be read: {0}")]
    InvalidHello(#[from] WireError),
    #[error(
        "this node's hello has {len} bytes, but at most {MAX_MESSAGE} are allowed: give the node a shorter name"
    )]
    TooLong {
        /// The hello's length in bytes.
        len: usize,
    },
    /// The system's random number generator is unavailable.
    #[error("can't generate keys ({0}): does the operating system provide random numbers?")]
    Cryptography(String),
}

#[derive(Debug)]
pub struct Established {
    pub transport: Transport,
    pub hello: Hello,
    /// The newest protocol version that both sides support.
    pub protocol: u32,
}

/// Removes the first handshake message from `raw` and returns it without its header, or `None` if it is
/// incomplete. Any following bytes stay in `raw` for the [`Opener`](crate::transport::Opener).
pub fn take_message(raw: &mut BytesMut) -> Result<Option<Bytes>, HandshakeError> {
    let Some(header) = raw.first_chunk::<HEADER_LEN>() else { return Ok(None) };
    let len = usize::from(u16::from_be_bytes(*header));
    if !(OVERHEAD..=MAX_MESSAGE).contains(&len) {
        return Err(HandshakeError::ForeignProtocol);
    }
    if raw.len() < HEADER_LEN + len {
        return Ok(None);
    }
    Ok(Some(raw.split_to(HEADER_LEN + len).freeze().slice(HEADER_LEN..)))
}

/// The dialling side of a handshake, waiting for the response.
#[derive(Debug)]
pub struct Initiator {
    noise: Box<HandshakeState>,
    local_hello: Hello,
}

impl Initiator {
    /// Begins a handshake with the keyring's current secret. Returns the first message, including its
    /// header.
    pub fn new(keyring: &Keyring, local_hello: Hello) -> Result<(Self, Bytes), HandshakeError> {
        let mut noise = build(keyring.current().as_bytes(), Builder::build_initiator)?;
        let message = write(&mut noise, &encode_greeting(Greeting::Hello(&local_hello)))?;
        Ok((Self { noise: Box::new(noise), local_hello }, message))
    }

    /// Completes the handshake with the response from [`take_message`].
    pub fn finish(mut self, response: &[u8]) -> Result<Established, HandshakeError> {
        let hello = match read(&mut self.noise, response)? {
            Ok(hello) => hello,
            Err(Refusal { code, text }) => return Err(HandshakeError::Refused { code, text }),
        };
        let protocol = self.local_hello.protocols.negotiate(hello.protocols)?;
        let cipher = self.local_hello.cipher.negotiate(hello.cipher);
        Ok(Established { transport: transport(*self.noise, cipher)?, hello, protocol })
    }
}

/// The accepting side of a handshake, before it responds.
#[derive(Debug)]
pub struct Responder {
    noise: Box<HandshakeState>,
    peer_hello: Hello,
}

#[derive(Debug)]
pub struct HandshakeResponse {
    /// The message, including its header. Must be sent regardless of the outcome.
    pub message: Bytes,
    /// The established connection. On error, close the socket after sending the message.
    pub outcome: Result<Established, HandshakeError>,
}

impl Responder {
    /// Decrypts the first message (from [`take_message`]), trying each secret in the keyring.
    pub fn accept(keyring: &Keyring, message: &[u8]) -> Result<Self, HandshakeError> {
        for key in keyring.link_keys() {
            let mut noise = build(key.as_bytes(), Builder::build_responder)?;
            match read(&mut noise, message) {
                Err(HandshakeError::WrongSecret) => {}
                Err(error) => return Err(error),
                Ok(Err(_)) => return Err(HandshakeError::ForeignProtocol),
                Ok(Ok(peer_hello)) => return Ok(Self { noise: Box::new(noise), peer_hello }),
            }
        }
        Err(HandshakeError::WrongSecret)
    }

    /// The dialler's greeting. It may be a replay (see the module documentation).
    pub const fn hello(&self) -> &Hello {
        &self.peer_hello
    }

    /// Responds with this node's hello, or with a refusal if the nodes share no protocol version.
    pub fn reply(mut self, local_hello: &Hello) -> Result<HandshakeResponse, HandshakeError> {
        // The peer will display the error, so negotiate from its point of view.
        if let Err(peer_error) = self.peer_hello.protocols.negotiate(local_hello.protocols) {
            let refusal = Refusal { code: RefusalCode::Protocol, text: peer_error.to_string() };
            let message = self.refuse(&refusal)?;
            let local_error = ProtocolMismatch { ours: peer_error.theirs, theirs: peer_error.ours };
            return Ok(HandshakeResponse { message, outcome: Err(local_error.into()) });
        }
        let protocol = local_hello.protocols.negotiate(self.peer_hello.protocols)?;
        let message = write(&mut self.noise, &encode_greeting(Greeting::Hello(local_hello)))?;
        let cipher = local_hello.cipher.negotiate(self.peer_hello.cipher);
        let transport = transport(*self.noise, cipher)?;
        let outcome = Ok(Established { transport, hello: self.peer_hello, protocol });
        Ok(HandshakeResponse { message, outcome })
    }

    /// Refuses the dialler. Returns the message, including its header. Close the connection after sending it.
    pub fn refuse(mut self, refusal: &Refusal) -> Result<Bytes, HandshakeError> {
        write(&mut self.noise, &encode_greeting(Greeting::Refusal(refusal)))
    }
}

/// The kind of dialler, determined by which key decrypts its first message.
#[derive(Debug)]
pub enum Incoming {
    Peer(Responder),
    /// A client, which has none of a node's privileges.
    Client(ClientResponder),
}

/// Decrypts the first message (from [`take_message`]), trying each node and client key in the keyring.
pub fn accept_any(keyring: &Keyring, message: &[u8]) -> Result<Incoming, HandshakeError> {
    match Responder::accept(keyring, message) {
        Err(HandshakeError::WrongSecret) => {
            ClientResponder::accept(keyring, message).map(Incoming::Client)
        }
        result => result.map(Incoming::Peer),
    }
}

fn build<'key>(
    key: &'key [u8; 32],
    build_role: fn(Builder<'key>) -> Result<HandshakeState, snow::Error>,
) -> Result<HandshakeState, HandshakeError> {
    let params = PATTERN.parse().expect("the pattern's name is a constant that a test parses");
    Builder::new(params).psk(0, key).and_then(build_role).map_err(crypto_error)
}

fn transport(noise: HandshakeState, cipher: Cipher) -> Result<Transport, HandshakeError> {
    Transport::new(noise, cipher).map_err(crypto_error)
}

fn crypto_error(error: snow::Error) -> HandshakeError {
    HandshakeError::Cryptography(error.to_string())
}

fn write(noise: &mut HandshakeState, payload: &[u8]) -> Result<Bytes, HandshakeError> {
    let len = payload.len() + OVERHEAD;
    if len > MAX_MESSAGE {
        return Err(HandshakeError::TooLong { len });
    }
    let mut out = BytesMut::with_capacity(HEADER_LEN + len);
    out.put_u16(len as u16);
    out.resize(HEADER_LEN + len, 0);
    noise.write_message(payload, &mut out[HEADER_LEN..]).map_err(crypto_error)?;
    Ok(out.freeze())
}

fn read(
    noise: &mut HandshakeState,
    message: &[u8],
) -> Result<Result<Hello, Refusal>, HandshakeError> {
    Ok(decode_greeting(open(noise, message)?)?)
}

fn open(noise: &mut HandshakeState, message: &[u8]) -> Result<Bytes, HandshakeError> {
    if message.len() < OVERHEAD {
        return Err(HandshakeError::ForeignProtocol);
    }
    let mut payload = BytesMut::zeroed(message.len());
    let len = noise.read_message(message, &mut payload).map_err(|_| HandshakeError::WrongSecret)?;
    payload.truncate(len);
    Ok(payload.freeze())
}

#[cfg(test)]
pub(crate) mod tests;
