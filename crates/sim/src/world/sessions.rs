//! Clients with sliding sessions, and the `expiry` checker (safety rule 25). Each session is created with a
//! short TTL. Its client then renews it, overwrites it with a plain value after it expires, signs out while another
//! node renews it, or abandons it. At the end of the run, every acknowledged renewal and put must be readable, no
//! session may be back after its sign-out, and no disk may still hold an abandoned session's value.

use std::time::Duration;

use stator_core::object::{BucketName, Container, Key, ObjectKey};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::types::{Document, Update};
use stator_db::{Error, Expiry, Mutation, Node, Preconditions};

use super::World;
use super::tasks::{SimulatedNode, read_text};
use crate::event::{DisplayKey, Event};
use crate::faults::FaultKind;
use crate::inspect::durable_object;
use crate::rng::Rng;

const MEAN_INTERVAL: Duration = Duration::from_millis(700);
const MAX_LIFETIME: Duration = Duration::from_secs(12);
const RIVAL_RENEWALS: usize = 4;
const FIELD: &str = "user";

#[derive(Debug)]
pub(super) struct Sessions {
    rng: Rng,
    /// A bucket with siblings and one where the last write wins: both sloppy, or both strict.
    buckets: [&'static str; 2],
    created: u64,
    /// The sessions whose calls were all acknowledged.
    finished: Vec<Session>,
}

#[derive(Clone, Debug)]
struct Session {
    key: ObjectKey,
    kind: Kind,
    follow_up: FollowUp,
    lifetime: Duration,
    /// The time from creation to the follow-up call.
    delay: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    Counter,
    Map,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FollowUp {
    Renewed,
    /// Overwritten by a plain put without a context after it has expired.
    Overwritten,
    /// Deleted, while a rival keeps renewing it.
    SignedOut,
    Abandoned,
}

impl Sessions {
    pub(super) fn new(mut rng: Rng) -> Self {
        let sloppy = ["default", "redis.0"];
        let buckets = *rng.pick(&[sloppy, sloppy, ["strict", "redis.1"]]);
        Self { rng, buckets, created: 0, finished: Vec::new() }
    }

    fn random_session(&mut self) -> Session {
        let Self { rng, buckets: [siblings, lww], created, .. } = self;
        *created += 1;
        let bucket = *rng.pick(&[*siblings, *siblings, *lww, *lww, "strong.sessions"]);
        let bucket = BucketName::new(bucket.into()).expect("the name is short");
        let key = Key::new(format!("session {created}").into()).expect("the key is short");
        let kind = *rng.pick(&[Kind::Text, Kind::Counter, Kind::Map, Kind::Map]);
        let follow_up = *rng.pick(&[
            FollowUp::Renewed,
            FollowUp::Renewed,
            FollowUp::Overwritten,
            FollowUp::SignedOut,
            FollowUp::Abandoned,
        ]);
        let lifetime = rng.duration(Duration::from_millis(500), MAX_LIFETIME);
        let margin = rng.pareto(Duration::from_millis(100), lifetime);
        let delay = if follow_up == FollowUp::Overwritten {
            lifetime + margin
        } else {
            lifetime.saturating_sub(margin)
        };
        Session { key: ObjectKey::new(bucket, key), kind, follow_up, lifetime, delay }
    }
}

impl Session {
    /// Creates the session and runs its follow-up. Returns whether the follow-up took effect.
    async fn run(self, node: SimulatedNode) -> Result<bool, Error> {
        let (db, key) = (node.db(), self.key);
        let expiry = Expiry::At(db.now().after(self.lifetime));
        let field = (FIELD.into(), Some(Update::Set(Document::Register("ann".into()))));
        match self.kind {
            Kind::Text => db.set(key.clone(), "ann".into(), expiry).await?,
            Kind::Counter => drop(db.update(&key, &Update::add(3.into()), expiry).await?),
            Kind::Map => drop(db.update(&key, &Update::Fields([field].into()), expiry).await?),
        }
        node.sleep(self.delay).await;
        match self.follow_up {
            FollowUp::Renewed => db.expire(key.clone(), db.find(&key).await?, None).await,
            FollowUp::Overwritten => db.set(key, "7".into(), Expiry::Never).await.map(|()| true),
            FollowUp::SignedOut => db.remove(key).await,
            FollowUp::Abandoned => Ok(true),
        }
    }

    /// Renews the session several times around its follow-up.
    async fn keep_renewing(self, node: SimulatedNode) {
        node.sleep(self.delay).await;
        for _ in 0..RIVAL_RENEWALS {
            let renewal = Mutation::Renew(None);
            // Any outcome is allowed.
            let _ = node.db().write(self.key.clone(), renewal, Preconditions::default()).await;
        }
    }

    const fn expected(&self) -> &'static str {
        match (self.follow_up, self.kind) {
            (FollowUp::Abandoned | FollowUp::SignedOut, _) => "",
            (FollowUp::Overwritten, _) => "7",
            (FollowUp::Renewed, Kind::Text) => "ann",
            (FollowUp::Renewed, Kind::Counter) => "3",
            (FollowUp::Renewed, Kind::Map) => r#"{"user":"ann"}"#,
        }
    }
}

impl World {
    pub(super) fn start_session(&mut self) {
        let Some(sessions) = self.sessions.as_mut().filter(|_| !self.healing) else { return };
        let (session, preferred) =
            (sessions.random_session(), sessions.rng.index(self.nodes.len()));
        let delay = sessions.rng.exponential(MEAN_INTERVAL);
        if self.layout.has_regions {
            let random = sessions.rng.index(1 << 20);
            self.confirm_random_key(random);
        }
        self.schedule(delay, Event::StartSession);
        if session.follow_up == FollowUp::SignedOut {
            let script = session.clone();
            let rival = self.node_for_task((preferred + 1) % self.nodes.len());
            self.spawn(rival, |node| script.keep_renewing(node), |_, _| {});
        }
        let script = session.clone();
        self.spawn(
            self.node_for_task(preferred),
            |node| script.run(node),
            |world, result| {
                if let (Some(sessions), Some(Ok(true))) = (&mut world.sessions, result) {
                    sessions.finished.push(session);
                }
            },
        );
    }

    /// Whether a session's outcome is guaranteed under this run's clock faults.
    fn is_guaranteed(&self, session: &Session) -> bool {
        if self.faults.is_enabled(FaultKind::ClockJump) {
            // All clocks may be ahead at once.
            return false;
        }
        match session.follow_up {
            FollowUp::Abandoned | FollowUp::SignedOut => true,
            // Skew is harmless only in elastic clusters, where membership compares the clocks.
            FollowUp::Renewed if self.is_elastic() => true,
            // With skewed clocks, the minting replica may see the put as preceding the expiry.
            FollowUp::Renewed | FollowUp::Overwritten => {
                !self.faults.is_enabled(FaultKind::ClockSkew)
            }
        }
    }

    pub(super) fn check_sessions(&mut self) {
        let finished = self.sessions.take().into_iter().flat_map(|sessions| sessions.finished);
        let sessions: Vec<Session> =
            finished.filter(|session| self.is_guaranteed(session)).collect();
        for Session { key, follow_up, .. } in &sessions {
            if *follow_up == FollowUp::Abandoned && self.is_value_stored(key) {
                self.history
                    .expiry
                    .push(format!("{} has expired but is still stored", DisplayKey(key)));
            }
        }
        if !sessions.is_empty() {
            // The last listing's surplus requests may still fill a small request table (life `all`, seed 113).
            self.run_until(self.now.after(Duration::from_secs(1)));
        }
        for session in sessions {
            self.stats.sessions_checked += 1;
            let key = session.key.clone();
            let r = (!key.bucket().is_strong()).then_some(Level::All);
            let quorum = QuorumSettings { r, ..QuorumSettings::default() };
            self.spawn(
                self.node_for_task(0),
                async move |node| read_text(&node.db().with_quorum(quorum), &key).await,
                move |world, read| {
                    if !matches!(&read, Some(Ok(text)) if text == session.expected()) {
                        let Session { key, kind, follow_up, .. } = session;
                        world.history.expiry.push(format!(
                            "{} ({kind:?}, {follow_up:?}) reads {read:?}",
                            DisplayKey(&key)
                        ));
                    }
                },
            );
            self.finish_tasks();
        }
    }

    fn is_value_stored(&self, key: &ObjectKey) -> bool {
        let rows = [key.clone(), key.member_key(Container::Map, FIELD.as_bytes())];
        self.live_members().into_iter().any(|node| {
            let mut states =
                rows.iter().filter_map(|row| durable_object(&self.nodes[node].disk, row));
            states.any(|state| state.has_values())
        })
    }
}
