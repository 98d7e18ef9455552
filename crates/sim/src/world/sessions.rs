//! Clients with sliding sessions, and the checker `expiry` (rule 25). Each session is created with a short life. Its client
//! then renews it, puts a plain value after its expiry, or abandons it. In the end, every acknowledged renewal and put must be
//! readable, and no disk may have the bytes of an abandoned session.

use std::time::Duration;

use stator_core::object::{BucketName, Container, Key, ObjectKey};
use stator_core::quorum::{Level, QuorumOptions};
use stator_core::types::{Document, Update};
use stator_db::{Error, Expiry, Node};

use super::World;
use super::tasks::{SimulatedNode, read_text};
use crate::draw::Draw;
use crate::event::{Event, Short};
use crate::faults::FaultKind;
use crate::witness::durable_object;

const MEAN_INTERVAL: Duration = Duration::from_millis(700);
const MAX_LIFETIME: Duration = Duration::from_secs(12);
const FIELD: &str = "user";

#[derive(Debug)]
pub(super) struct Sessions {
    draw: Draw,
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
    fate: Fate,
    lifetime: Duration,
    /// The time from its creation to the second call.
    pause: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    Counter,
    Map,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Renewed,
    /// A plain put without a context follows its expiry.
    Overwritten,
    Abandoned,
}

impl Sessions {
    pub(super) fn new(mut draw: Draw) -> Self {
        let sloppy = ["default", "redis.0"];
        let buckets = *draw.pick(&[sloppy, sloppy, ["strict", "redis.1"]]);
        Self { draw, buckets, created: 0, finished: Vec::new() }
    }

    fn draw_session(&mut self) -> Session {
        let Self { draw, buckets: [siblings, lww], created, .. } = self;
        *created += 1;
        let bucket = *draw.pick(&[*siblings, *siblings, *lww, *lww, "strong.sessions"]);
        let bucket = BucketName::new(bucket.into()).expect("the name is short");
        let key = Key::new(format!("session {created}").into()).expect("the key is short");
        let kind = *draw.pick(&[Kind::Text, Kind::Counter, Kind::Map, Kind::Map]);
        let fate = *draw.pick(&[Fate::Renewed, Fate::Renewed, Fate::Overwritten, Fate::Abandoned]);
        let lifetime = draw.duration(Duration::from_millis(500), MAX_LIFETIME);
        let margin = draw.heavy(Duration::from_millis(100), lifetime);
        let pause = if fate == Fate::Overwritten {
            lifetime + margin
        } else {
            lifetime.saturating_sub(margin)
        };
        Session { key: ObjectKey::new(bucket, key), kind, fate, lifetime, pause }
    }
}

impl Session {
    /// Returns whether the session has met its fate.
    async fn run(self, node: SimulatedNode) -> Result<bool, Error> {
        let (db, key) = (node.db(), self.key);
        let expiry = Expiry::At(db.now().after(self.lifetime));
        let field = (FIELD.into(), Some(Update::Set(Document::Register("ann".into()))));
        match self.kind {
            Kind::Text => db.set(key.clone(), "ann".into(), expiry).await?,
            Kind::Counter => drop(db.update(&key, &Update::add(3.into()), expiry).await?),
            Kind::Map => drop(db.update(&key, &Update::Fields([field].into()), expiry).await?),
        }
        node.sleep(self.pause).await;
        match self.fate {
            Fate::Renewed => db.expire(key.clone(), db.find(&key).await?, None).await,
            Fate::Overwritten => db.set(key, "7".into(), Expiry::Never).await.map(|()| true),
            Fate::Abandoned => Ok(true),
        }
    }

    const fn expected(&self) -> &'static str {
        match (self.fate, self.kind) {
            (Fate::Abandoned, _) => "",
            (Fate::Overwritten, _) => "7",
            (Fate::Renewed, Kind::Text) => "ann",
            (Fate::Renewed, Kind::Counter) => "3",
            (Fate::Renewed, Kind::Map) => r#"{"user":"ann"}"#,
        }
    }
}

impl World {
    pub(super) fn begin_session(&mut self) {
        let Some(sessions) = self.sessions.as_mut().filter(|_| !self.healing) else { return };
        let (session, wanted) = (sessions.draw_session(), sessions.draw.index(self.nodes.len()));
        let pause = sessions.draw.wait(MEAN_INTERVAL);
        self.after(pause, Event::BeginSession);
        let script = session.clone();
        self.spawn(
            self.node_for_task(wanted),
            |node| script.run(node),
            |world, result| {
                if let (Some(sessions), Some(Ok(true))) = (&mut world.sessions, result) {
                    sessions.finished.push(session);
                }
            },
        );
    }

    /// Whether the rules promise a session's outcome under this run's faults of clocks.
    fn is_promised(&self, session: &Session) -> bool {
        if self.faults.is_on(FaultKind::ClockJump) {
            // All clocks may be ahead at once.
            return false;
        }
        match session.fate {
            Fate::Abandoned => true,
            // Only membership compares clocks.
            Fate::Renewed if self.is_elastic() => true,
            // By the minting replica's clock, a put may come before the expiry.
            Fate::Renewed | Fate::Overwritten => !self.faults.is_on(FaultKind::ClockSkew),
        }
    }

    pub(super) fn judge_sessions(&mut self) {
        for session in self.sessions.take().into_iter().flat_map(|sessions| sessions.finished) {
            if !self.is_promised(&session) {
                continue;
            }
            self.deeds.sessions_checked += 1;
            let key = session.key.clone();
            if session.fate == Fate::Abandoned && self.stores_bytes_of(&key) {
                self.history
                    .expiry
                    .push(format!("{} has expired, and keeps its bytes", Short(&key)));
            }
            let r = (!key.bucket().is_strong()).then_some(Level::All);
            let quorum = QuorumOptions { r, ..QuorumOptions::default() };
            self.spawn(
                self.node_for_task(0),
                async move |node| read_text(&node.db().with_quorum(quorum), &key).await,
                move |world, read| {
                    if !matches!(&read, Some(Ok(text)) if text == session.expected()) {
                        let Session { key, kind, fate, .. } = session;
                        world
                            .history
                            .expiry
                            .push(format!("{} ({kind:?}, {fate:?}) reads {read:?}", Short(&key)));
                    }
                },
            );
            self.finish_tasks();
        }
    }

    fn stores_bytes_of(&self, key: &ObjectKey) -> bool {
        let rows = [key.clone(), key.member_key(Container::Map, FIELD.as_bytes())];
        self.living_members().into_iter().any(|node| {
            let mut states =
                rows.iter().filter_map(|row| durable_object(&self.nodes[node].disk, row));
            states.any(|state| state.has_values())
        })
    }
}
