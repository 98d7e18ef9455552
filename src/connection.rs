//! Creates clients from a command's connection flags.

mod probe;

use std::io::IsTerminal;
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use stator_client::{
    Client, Credentials, Endpoint, RingClient, RingOptions, StrongBucket, Tls,
    password_of_environment,
};
use stator_core::object::BucketName;
use stator_core::quorum::Level;

use crate::cli::{Certificates, Connection, Endpoints};
use crate::config::{admin_token_from_env, client_key_from_env};
use crate::failure::Failure;
use crate::key_format::format_key;
use crate::prompt;

pub(crate) use self::probe::choose;

/// The reserved user that authenticates with the cluster secret.
const OPERATOR: &str = "operator";

/// Warns about leading or trailing spaces, which are easy to miss. On Windows, `echo secret > file` adds one.
pub(crate) fn warn_if_padded(password: &str) {
    static WARNED: Once = Once::new();
    if password.trim() != password {
        WARNED.call_once(|| {
            eprintln!("warning: the password begins or ends with a space, which is part of it");
        });
    }
}

/// Warns that `--user` overrides a token. Otherwise, testing a new token in an administrator's shell would
/// silently use the administrator's permissions.
fn warn_if_token_ignored(user: &str) {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if let Some(name) = ["STATOR_TOKEN", "STATOR_TOKEN_FILE"].into_iter().find(is_set) {
        eprintln!("warning: {name} is ignored, since --user or STATOR_USER names {user}");
    }
}

impl Connection {
    /// Chooses a node and returns a client for it.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        choose(&self.endpoints().await?).await
    }

    /// Enables failover to the other endpoints, so that a long-running command survives the failure of its
    /// node.
    pub(crate) async fn with_failover(&self, client: Client) -> Result<Client, Failure> {
        Ok(client.with_failover(self.endpoints().await?))
    }

    /// Resolves the endpoints and caches the result, which is never empty. A DNS name shared by several nodes
    /// yields one endpoint per node.
    pub(crate) async fn endpoints(&self) -> Result<Vec<Endpoint>, Failure> {
        let resolve = async || Ok(probe::resolve(self.configured_endpoints()?).await);
        self.resolved.get_or_try_init(resolve).await.cloned()
    }

    /// Makes all later clients use these credentials.
    pub(crate) async fn sign_in(&mut self, credentials: &Credentials) -> Result<(), Failure> {
        let endpoints = self.endpoints().await?.into_iter();
        self.resolved = endpoints
            .map(|endpoint| endpoint.signed_in(credentials.clone()))
            .collect::<Vec<_>>()
            .into();
        Ok(())
    }

    /// Makes the writes of all later clients wait for this many regions, if a number is given.
    pub(crate) async fn set_region_confirms(
        &mut self,
        regions: Option<Level>,
    ) -> Result<(), Failure> {
        let Some(regions) = regions else { return Ok(()) };
        let endpoints = self.endpoints().await?.into_iter();
        self.resolved = endpoints
            .map(|endpoint| endpoint.with_region_confirms(regions))
            .collect::<Vec<_>>()
            .into();
        Ok(())
    }

    /// Builds the endpoints from the flags, with TLS and credentials. If no user is given and a node requires
    /// authentication, they fall back to the cluster secret or client key in the environment.
    fn configured_endpoints(&self) -> Result<Vec<Endpoint>, Failure> {
        let endpoints = self.endpoint.iter().flat_map(|Endpoints(list)| list);
        let endpoints = endpoints.map(|endpoint| self.certificates.apply(endpoint.clone()));
        let endpoints: Vec<Endpoint> = endpoints.collect::<Result<_, _>>()?;
        let credentials = self.credentials()?;
        if let Some(Credentials::Password { password, .. }) = &credentials {
            warn_if_padded(password);
        }
        // Ignore errors here, since the nodes may not require authentication at all.
        let token = admin_token_from_env().ok().flatten();
        let token = token.or_else(|| Some(client_key_from_env().ok()??.token()));
        let with_auth = |endpoint: Endpoint| match (&credentials, &token) {
            (Some(credentials), _) => endpoint.signed_in(credentials.clone()),
            (None, Some(token)) => endpoint.or_token(token.clone()),
            (None, None) => endpoint,
        };
        Ok(endpoints.into_iter().map(with_auth).collect())
    }

    fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        let Some(user) = &self.user else {
            return Credentials::from_environment().map_err(Failure::usage);
        };
        warn_if_token_ignored(user);
        if user == OPERATOR {
            let token = admin_token_from_env()?.ok_or_else(|| {
                Failure::usage("the operator signs in with the cluster's secret, which is not set")
                    .with_advice("set STATOR_SECRET_FILE to the name of the file that has it")
            })?;
            return Ok(Some(Credentials::Token(token)));
        }
        if let Some(password) = password_of_environment().map_err(Failure::usage)? {
            return Ok(Some(Credentials::Password { user: user.clone(), password }));
        }
        if !std::io::stdin().is_terminal() {
            return Err(Failure::usage(format!("the password of {user} is missing")).with_advice(
                "set STATOR_PASSWORD, or STATOR_PASSWORD_FILE to the name of a file",
            ));
        }
        let password = prompt::read_hidden(&format!("Password of {user}: "))
            .map_err(|error| Failure::new(format!("can't read the password: {error}")))?;
        Ok(Some(Credentials::Password { user: user.clone(), password }))
    }

    /// Creates a ring-aware client. It uses the native protocol if the client key is set in the environment,
    /// and HTTP otherwise.
    pub(crate) async fn ring_client(&self) -> Result<RingClient, Failure> {
        let key = client_key_from_env()?;
        let endpoints = self.endpoints().await?;
        let first = choose(&endpoints).await?.endpoint().clone();
        let others = endpoints.into_iter().filter(|endpoint| *endpoint != first);
        let options = others.fold(RingOptions::new(first.clone()), RingOptions::and_endpoint);
        Ok(RingClient::pinned(options.with_key(key)))
    }

    /// A client for the strong bucket `name`.
    pub(crate) async fn strong_bucket(
        &self,
        name: Bytes,
        timeout: Option<Duration>,
    ) -> Result<StrongBucket, Failure> {
        if !BucketName::is_strong_name(&name) {
            let text = format!("{} is not a strong bucket", format_key(&name));
            return Err(Failure::usage(text).with_advice(
                "choose a bucket whose name begins with strong., such as strong.jobs",
            ));
        }
        let bucket = self.ring_client().await?.strong(name);
        Ok(match timeout {
            Some(timeout) => bucket.with_timeout(timeout),
            None => bucket,
        })
    }

    /// A client for administrative requests.
    pub(crate) async fn admin_client(&self) -> Result<Client, Failure> {
        as_administrator(self.client().await?)
    }
}

/// Adds the admin token if the environment has the cluster secret. Without it, administration works only over
/// loopback.
pub(crate) fn as_administrator(client: Client) -> Result<Client, Failure> {
    Ok(match admin_token_from_env()? {
        Some(token) => client.with_admin_token(token),
        None => client,
    })
}

impl Certificates {
    /// Loads the TLS configuration, or returns `None` if no certificate was given.
    pub(crate) fn read(&self) -> Result<Option<Tls>, Failure> {
        if self.cacert.is_none() && self.cert.is_none() {
            return Ok(None);
        }
        let [cacert, cert, key] =
            [&self.cacert, &self.cert, &self.cert_key].map(|path| path.as_deref());
        Tls::of_files(cacert, cert, key).map(Some).map_err(Failure::usage)
    }

    /// Applies these certificates to an endpoint, unless it begins with `http://`.
    pub(crate) fn apply(&self, endpoint: Endpoint) -> Result<Endpoint, Failure> {
        if !endpoint.accepts_tls() {
            return Ok(endpoint);
        }
        Ok(match self.read()? {
            Some(tls) => endpoint.with_tls(&tls),
            None => endpoint,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use crate::cli::{Cli, Command, Endpoints};

    #[test]
    fn default_endpoint_uses_the_certificates() {
        let cli = Cli::parse_from(["stator", "get", "carts", "alice"]);
        let Command::Get(args) = cli.command else { unreachable!("it is a get") };
        let Endpoints(endpoints) = &args.connection.endpoint[0];
        assert!(endpoints[0].accepts_tls());
    }
}
