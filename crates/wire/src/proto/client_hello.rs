//! The payload of a handshake message between a client and a node.

use bytes::Bytes;
use prost::Message;
use stator_core::identity::NodeId;
use stator_core::ring::RingVersion;

use super::field::{cluster, encode_cluster, known_kind};
use super::generated::client::{
    GreetingMessage, HelloMessage, WelcomeMessage, greeting_message::Kind as GreetingKind,
};
use crate::cipher::Cipher;
use crate::client::{ClientHello, Welcome};
use crate::error::WireError;
use crate::hello::{ProtocolRange, Refusal};

/// The payload of a handshake message.
#[derive(Clone, Debug)]
pub(crate) enum ClientGreeting {
    Hello(ClientHello),
    Welcome(Welcome),
    Refusal(Refusal),
}

pub(crate) fn encode_client_greeting(greeting: &ClientGreeting) -> Vec<u8> {
    let kind = match greeting {
        ClientGreeting::Hello(hello) => GreetingKind::Hello(HelloMessage {
            protocol_min: hello.protocols.min,
            protocol_max: hello.protocols.max,
            name: hello.name.clone(),
            cipher: hello.cipher.number(),
        }),
        ClientGreeting::Welcome(welcome) => GreetingKind::Welcome(WelcomeMessage {
            protocol_min: welcome.protocols.min,
            protocol_max: welcome.protocols.max,
            node: welcome.node.get(),
            name: welcome.name.clone(),
            cluster: welcome.cluster.map(encode_cluster),
            ring: welcome.ring.0,
            cipher: welcome.cipher.number(),
        }),
        ClientGreeting::Refusal(refusal) => GreetingKind::Refusal(refusal.into()),
    };
    GreetingMessage { kind: Some(kind) }.encode_to_vec()
}

pub(crate) fn decode_client_greeting(payload: Bytes) -> Result<ClientGreeting, WireError> {
    let range = |min, max| ProtocolRange { min, max };
    Ok(match known_kind("client_greeting.kind", GreetingMessage::decode(payload)?.kind)? {
        GreetingKind::Hello(hello) => ClientGreeting::Hello(ClientHello {
            protocols: range(hello.protocol_min, hello.protocol_max),
            name: hello.name,
            cipher: Cipher::from_number(hello.cipher),
        }),
        GreetingKind::Welcome(welcome) => ClientGreeting::Welcome(Welcome {
            protocols: range(welcome.protocol_min, welcome.protocol_max),
            node: NodeId::new(welcome.node),
            name: welcome.name,
            cluster: welcome.cluster.map(|id| cluster("welcome.cluster", &id)).transpose()?,
            ring: RingVersion(welcome.ring),
            cipher: Cipher::from_number(welcome.cipher),
        }),
        GreetingKind::Refusal(refusal) => ClientGreeting::Refusal(refusal.into()),
    })
}
