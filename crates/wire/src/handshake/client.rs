//! The handshake between a client and a node. It works like the peer handshake, but uses the client key.
//!
//! Invariant: a dialler that uses the client key gets a client connection, whatever it claims. A peer hello
//! sent with the client key is refused.

use bytes::Bytes;
use snow::{Builder, HandshakeState};

use super::{HandshakeError, build, open, transport, write};
use crate::client::{CLIENT_PROTOCOLS, ClientHello, Welcome};
use crate::error::WireError;
use crate::hello::{ProtocolRange, Refusal, RefusalCode};
use crate::proto::client_hello::{ClientGreeting, decode_client_greeting, encode_client_greeting};
use crate::secret::{ClientKey, Keyring};
use crate::transport::Transport;

/// The client-side result of a successful handshake.
#[derive(Debug)]
pub struct ClientEstablished {
    pub transport: Transport,
    pub welcome: Welcome,
}

/// The client side of a handshake, waiting for the response.
#[derive(Debug)]
pub struct ClientInitiator {
    noise: Box<HandshakeState>,
    local_hello: ClientHello,
}

impl ClientInitiator {
    /// Begins a handshake. Returns the first message, including its header.
    pub fn new(
        key: &ClientKey,
        local_hello: &ClientHello,
    ) -> Result<(Self, Bytes), HandshakeError> {
        let mut noise = build(key.as_bytes(), Builder::build_initiator)?;
        let payload = encode_client_greeting(&ClientGreeting::Hello(local_hello.clone()));
        let message = write(&mut noise, &payload)?;
        Ok((Self { noise: Box::new(noise), local_hello: local_hello.clone() }, message))
    }

    /// Completes the handshake with the response from [`super::take_message`].
    pub fn finish(mut self, response: &[u8]) -> Result<ClientEstablished, HandshakeError> {
        match decode_client_greeting(open(&mut self.noise, response)?)? {
            ClientGreeting::Welcome(welcome) => {
                let ClientHello { protocols, cipher, .. } = self.local_hello;
                if protocols.negotiate(welcome.protocols).is_err() {
                    let text = no_common_protocol(protocols, welcome.protocols);
                    return Err(HandshakeError::Refused { code: RefusalCode::Protocol, text });
                }
                let transport = transport(*self.noise, cipher.negotiate(welcome.cipher))?;
                Ok(ClientEstablished { transport, welcome })
            }
            ClientGreeting::Refusal(Refusal { code, text }) => {
                Err(HandshakeError::Refused { code, text })
            }
            ClientGreeting::Hello(_) => Err(HandshakeError::ForeignProtocol),
        }
    }
}

/// The node side of a client handshake, before it responds.
#[derive(Debug)]
pub struct ClientResponder {
    noise: Box<HandshakeState>,
    client_hello: Result<ClientHello, WireError>,
}

/// A node's response to a client's hello.
#[derive(Debug)]
pub struct ClientHandshakeResponse {
    /// The message, including its header. Must be sent regardless of the outcome.
    pub message: Bytes,
    /// The connection and the client's greeting. On error, close the socket after sending the message.
    pub outcome: Result<(Transport, ClientHello), HandshakeError>,
}

impl ClientResponder {
    /// Decrypts the first message, trying the client key of each secret in the keyring.
    pub(super) fn accept(keyring: &Keyring, message: &[u8]) -> Result<Self, HandshakeError> {
        for key in keyring.client_keys() {
            let mut noise = build(key.as_bytes(), Builder::build_responder)?;
            let payload = match open(&mut noise, message) {
                Err(HandshakeError::WrongSecret) => continue,
                result => result?,
            };
            let client_hello =
                decode_client_greeting(payload).and_then(|greeting| match greeting {
                    ClientGreeting::Hello(hello) => Ok(hello),
                    _ => Err(WireError::UnknownKind { field: "client_greeting.kind" }),
                });
            return Ok(Self { noise: Box::new(noise), client_hello });
        }
        Err(HandshakeError::WrongSecret)
    }

    /// Accepts the client, or refuses it if its hello is not a client hello or no protocol version is shared.
    pub fn reply(mut self, welcome: &Welcome) -> Result<ClientHandshakeResponse, HandshakeError> {
        let client_hello = match &self.client_hello {
            Ok(client_hello) => client_hello.clone(),
            Err(error) => {
                let text = "a client key allows only client connections: nodes must connect with \
                            the cluster's secret itself";
                let outcome = Err(error.clone().into());
                let refusal = Refusal { code: RefusalCode::NotAClient, text: text.to_owned() };
                return Ok(ClientHandshakeResponse { message: self.refuse(&refusal)?, outcome });
            }
        };
        if CLIENT_PROTOCOLS.negotiate(client_hello.protocols).is_err() {
            let text = no_common_protocol(client_hello.protocols, welcome.protocols);
            let refusal = Refusal { code: RefusalCode::Protocol, text: text.clone() };
            let outcome = Err(HandshakeError::Refused { code: RefusalCode::Protocol, text });
            return Ok(ClientHandshakeResponse { message: self.refuse(&refusal)?, outcome });
        }
        let payload = encode_client_greeting(&ClientGreeting::Welcome(welcome.clone()));
        let message = write(&mut self.noise, &payload)?;
        let cipher = welcome.cipher.negotiate(client_hello.cipher);
        let outcome = Ok((transport(*self.noise, cipher)?, client_hello));
        Ok(ClientHandshakeResponse { message, outcome })
    }

    /// Refuses the client. Returns the message, including its header. Close the connection after sending it.
    pub fn refuse(mut self, refusal: &Refusal) -> Result<Bytes, HandshakeError> {
        write(&mut self.noise, &encode_client_greeting(&ClientGreeting::Refusal(refusal.clone())))
    }
}

fn no_common_protocol(client: ProtocolRange, node: ProtocolRange) -> String {
    format!(
        "the client speaks client protocol {client} and the node speaks {node}: upgrade the older \
         of the two"
    )
}

#[cfg(test)]
mod tests;
