//! Web sessions (the paper, 1: "session management"). Each request reads the user's last write, whichever
//! node serves it, and idle sessions expire.
//!
//! ```text
//! stator demo                       (in another terminal; it prints the exact command for the next line)
//! export STATOR_CLIENT_KEY=$(STATOR_SECRET_FILE=… stator secret --client)   (else over HTTP)
//! cargo run --example sessions
//! ```
//!
//! Exits with status 1 if a user missed their own write.

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use stator_client::{
    Fetched, NewObject, ObjectName, RequestOptions, RingClient, RingOptions, Session,
};

const USERS: usize = 8;
const PAGES: usize = 25;

type BoxError = Box<dyn Error + Send + Sync>;

/// A user's session state: the last page viewed.
fn page(number: usize) -> NewObject {
    NewObject {
        value: format!("page {number}").into(),
        content_type: Some("text/plain".to_owned()),
        // The session expires after an hour without activity.
        ttl: Some(Duration::from_hours(1)),
        ..NewObject::default()
    }
}

/// Simulates one user's visit, and returns the number of stale reads.
async fn visit(mut session: Session, user: String) -> Result<usize, BoxError> {
    let name = ObjectName { bucket: b"sessions", key: user.as_bytes() };
    let options = RequestOptions::default();
    let mut stale = 0;
    // Read first, so that this visit replaces any state from an earlier one.
    session.get(name, &options).await?;
    for number in 0..PAGES {
        session.put(name, page(number), &options).await?;
        let fetched = session.get(name, &options).await?;
        let is_fresh =
            matches!(&fetched, Fetched::Object(object) if object.value == page(number).value);
        stale += usize::from(!is_fresh);
    }
    session.delete(name, &options).await?;
    let after_logout = session.get(name, &options).await?;
    stale += usize::from(!matches!(after_logout, Fetched::NotFound { .. }));
    Ok(stale)
}

/// Runs all users concurrently, and returns the total number of stale reads.
pub(crate) async fn browse(options: RingOptions) -> Result<usize, BoxError> {
    let client = RingClient::new(options);
    let visits = (0..USERS).map(|user| {
        let user = format!("user-{}-{user}", std::process::id());
        tokio::spawn(visit(client.session(), user))
    });
    let mut stale = 0;
    for visit in visits.collect::<Vec<_>>() {
        stale += visit.await??;
    }
    Ok(stale)
}

#[tokio::main]
#[cfg_attr(test, allow(dead_code))]
async fn main() -> ExitCode {
    let result = match RingOptions::from_environment() {
        Ok(options) => browse(options).await,
        Err(error) => Err(error.into()),
    };
    match result {
        Ok(stale) => {
            println!("{USERS} users viewed {PAGES} pages each; stale reads: {stale}");
            if stale == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
