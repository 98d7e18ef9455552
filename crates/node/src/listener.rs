//! The port for peers and native clients: greets each connection and passes it to its lane, or to the
//! native API if the other side has the client key.
//!
//! Invariant: strangers cost only a bounded amount of work. A bounded number of connections is greeted
//! at a time, each within a time limit; those that fail are closed and logged at most once a minute for
//! each address. Only the process's open files limit the connections of peers ([`crate::open_files`]).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stator_wire::handshake::HandshakeError;
use stator_wire::hello::{Hello, Lane};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};

use crate::links::{Accepted, Incoming, MeetError, accept};
use crate::mail::AcceptedStream;
use crate::me::Me;
use crate::open_files;

/// How many connections are greeted at a time.
const GREETINGS: usize = 256;
/// How long to wait when the system can't accept another connection.
const PAUSE: Duration = Duration::from_millis(50);
/// How long until the same address is logged again.
const REPEAT_LOG: Duration = Duration::from_mins(1);
/// How many addresses are remembered for that.
const REMEMBERED: usize = 1024;

pub(crate) struct Listener {
    me: Arc<Me>,
    socket: TcpListener,
}

#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) hello: Hello,
    accepted: (TcpStream, crate::links::Decoder),
}

/// A connection, ready for its lane.
#[derive(Debug)]
pub(crate) enum Lanes {
    /// Read by membership's thread.
    Membership(Incoming),
    Shard(AcceptedStream),
    PubSub(AcceptedStream),
}

impl Arrival {
    /// Prepares the connection for the thread that reads its lane.
    pub(crate) fn into_lane(self) -> io::Result<Lanes> {
        let Self { hello, accepted: (stream, decoder) } = self;
        match hello.lane {
            Lane::Membership => Ok(Lanes::Membership(Incoming::new(stream, decoder))),
            Lane::Shard(lane) => {
                let (from, stream) = (hello.node, stream.into_std()?);
                Ok(Lanes::Shard(AcceptedStream { from, lane, stream, decoder }))
            }
            Lane::Bulk => {
                let (from, stream) = (hello.node, stream.into_std()?);
                Ok(Lanes::PubSub(AcceptedStream { from, lane: 0, stream, decoder }))
            }
        }
    }
}

impl Listener {
    /// Does not accept connections yet.
    pub(crate) fn new(me: Arc<Me>, socket: TcpListener) -> Self {
        Self { me, socket }
    }

    /// Starts to accept connections, on a task of its own. Peers come out of the receiver.
    pub(crate) fn run(self) -> mpsc::Receiver<Arrival> {
        let (arrivals, receiver) = mpsc::channel(GREETINGS);
        tokio::task::spawn_local(self.accept_all(arrivals));
        receiver
    }

    async fn accept_all(self, arrivals: mpsc::Sender<Arrival>) {
        let _guard = self.me.failure.guard();
        let greetings = Arc::new(Semaphore::new(GREETINGS));
        let complaints = Rc::new(RefCell::new(Complaints::default()));
        loop {
            let Ok(greeting) = Arc::clone(&greetings).acquire_owned().await else { return };
            let (stream, address) = match self.socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "a peer's connection could not be accepted");
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            if !open_files::has_room_for_peer(&stream) {
                let cause = "the process has too many files open: raise its limit (`ulimit -n`, or \
                             LimitNOFILE in systemd)";
                complaints.borrow_mut().complain(address, cause);
                continue;
            }
            let (me, arrivals) = (Arc::clone(&self.me), arrivals.clone());
            let complaints = Rc::clone(&complaints);
            tokio::task::spawn_local(async move {
                let met = accept(stream, &me).await;
                drop(greeting);
                match met {
                    // A client, which the native API counts from now on.
                    Ok(None) => {}
                    // This node dialled its own address, and learns so on the other end.
                    Ok(Some(Accepted { hello, .. })) if me.is_me(&hello) => {}
                    Ok(Some(Accepted { stream, decoder, hello })) => {
                        let accepted = (stream, decoder);
                        let _ = arrivals.send(Arrival { hello, accepted }).await;
                    }
                    Err(error) => {
                        if matches!(error, MeetError::Handshake(HandshakeError::WrongSecret)) {
                            me.strangers.came();
                        }
                        complaints.borrow_mut().failed(address, &error);
                    }
                }
            });
        }
    }
}

/// The addresses that were logged recently.
#[derive(Debug, Default)]
struct Complaints {
    last: BTreeMap<IpAddr, Instant>,
}

impl Complaints {
    fn failed(&mut self, address: SocketAddr, error: &MeetError) {
        match error {
            // Peers come and go, and so do port scanners.
            MeetError::Io(_)
            | MeetError::Read(_)
            | MeetError::Timeout
            | MeetError::Handshake(HandshakeError::NoResponse) => {
                tracing::debug!(%address, %error, "closing a connection to the peer port");
            }
            _ => self.complain(address, error),
        }
    }

    fn complain(&mut self, address: SocketAddr, cause: impl std::fmt::Display) {
        let now = Instant::now();
        let lately = self.last.get(&address.ip());
        if lately.is_some_and(|at| now.duration_since(*at) < REPEAT_LOG) {
            tracing::debug!(%address, error = %cause, "closing a connection to the peer port");
            return;
        }
        if self.last.len() >= REMEMBERED {
            self.last.clear();
        }
        self.last.insert(address.ip(), now);
        tracing::warn!(%address, error = %cause, "closing a connection to the peer port");
    }
}
