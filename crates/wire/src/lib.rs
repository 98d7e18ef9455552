//! The bytes that nodes exchange: messages, frames, handshake and encryption.
//!
//! Sans-io: nothing here opens a socket, reads a clock or starts a thread. Bytes go in; bytes and values
//! come out. From the outside in, a connection is
//!
//! ```text
//! handshake   2 messages: u16 BE length, Noise NNpsk0 keyed by the cluster secret ([`handshake`])
//! records     u16 BE length, at most 65535 bytes of ciphertext      ([`transport`], [`cipher`])
//! frames      in the plaintext: u32 LE length, payload                            ([`frame`])
//! payload     one message, mostly protobuf; the lane determines its kind          ([`proto`])
//! ```
//!
//! Native client connections use the same layers, with their own set of messages ([`client`]).
//!
//! Invariant: bytes from a peer are untrusted input. The result is always a value or a typed error,
//! never a panic, and memory grows only with the bytes received.
//!
//! The Dynamo paper (2007) leaves the wire format open ("all communications are implemented using Java NIO
//! channels", section 5) and assumes that no node is hostile (section 2.1). Stator encrypts and authenticates
//! every link between nodes, so that an outsider can't join, eavesdrop or inject messages.

pub mod cipher;
pub mod client;
mod error;
pub mod frame;
pub mod handshake;
pub mod hello;
pub mod proto;
pub mod secret;
pub mod transport;

pub use error::WireError;
