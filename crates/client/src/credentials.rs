//! Client authentication.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;

use crate::error::ClientError;

/// A user's password, or a token.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user name and one of that user's passwords.
    Password {
        /// The user.
        user: String,
        /// The password.
        password: String,
    },
    /// A bearer token, which also identifies its user.
    Token(String),
}

impl Credentials {
    /// Builds the `Authorization` header value.
    pub fn header(&self) -> Result<HeaderValue, ClientError> {
        let text = match self {
            Self::Password { user, password } => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }
            Self::Token(token) => format!("Bearer {token}"),
        };
        let mut value = HeaderValue::try_from(text)
            .map_err(|_| ClientError::Invalid("the token can't go in a header".to_owned()))?;
        value.set_sensitive(true);
        Ok(value)
    }
}

/// Prints the user name, but never the password or token.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => write!(f, "Credentials({user})"),
            Self::Token(_) => f.write_str("Credentials(token)"),
        }
    }
}
