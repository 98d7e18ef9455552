//! `stator lock`: runs a command while this process holds a lock.

use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal, stdin};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use stator_client::human::clamp_duration;
use stator_client::{ClientError, Lock, Outcome, StrongBucket};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::cli::LockArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::signals::{StopSignals, number_of};

/// How often a lock is tried that somebody else has.
const EVERY: Duration = Duration::from_millis(250);
/// How much of a lock's value is shown, which may be anything.
const SHOWN: usize = 100;
/// How long to try to release a lock that has probably ended.
const LATE: Duration = Duration::from_secs(1);
/// How long the command may take to end after it was asked to.
const GRACE: Duration = Duration::from_secs(5);

pub(super) async fn run(args: LockArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let shown = format!("{}/{}", format_key(&bucket), format_key(&key));
    let bucket = args.connection.strong(bucket, args.wait.filter(|wait| !wait.is_zero())).await?;
    let mut signals = StopSignals::listen()?;
    let lock = tokio::select! {
        lock = take(&bucket, &key, &shown, &args) => lock?,
        name = signals.next() => {
            let text = format!("{name} came before {shown} was locked: the command was not run");
            let failure = Failure::new(text).with_exit(Exit::Child(128 + number_of(name)));
            let ttl = args.ttl;
            return Err(failure.with_advice(format!("try again: if the lock was taken, it ends within {ttl:?}")));
        }
    };
    let (ended, was_stopped) = match Running::start(&args.command, lock.token()) {
        Ok(running) => running.wait(&lock, &mut signals).await,
        Err(failure) => (Err(failure), false),
    };
    let may_be_lost = was_stopped || !lock.is_surely_held();
    let patience = if may_be_lost { LATE } else { args.ttl };
    match timeout(patience, lock.release()).await {
        Ok(Ok(true)) if !was_stopped => ended,
        Ok(Err(_)) | Err(_) if !may_be_lost => {
            // A lock that nobody could release ends by itself.
            anstream::eprintln!(
                "warning: no node could release {shown}: it stays locked for up to {:?}",
                args.ttl
            );
            ended
        }
        _ => {
            let stopped = if was_stopped { ", so the command was stopped" } else { "" };
            let text = format!(
                "the lock on {shown} was lost while the command ran{stopped}: somebody else may have run at the same time"
            );
            Err(Failure::new(text).with_exit(Exit::ConditionFailed))
        }
    }
}

/// Takes the lock, and waits for it if it should.
async fn take(
    bucket: &StrongBucket,
    key: &[u8],
    shown: &str,
    args: &LockArgs,
) -> Result<Lock, Failure> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let me = format!("process {} on {host}", std::process::id());
    let until = Instant::now() + clamp_duration(args.wait.unwrap_or_default());
    loop {
        match bucket.lease(key, me.clone(), args.ttl).await {
            Ok(Some(lock)) => return Ok(lock),
            Ok(None) => {}
            Err(error) => return Err(not_taken(error, shown, args.ttl)),
        }
        if Instant::now() + EVERY > until {
            break;
        }
        sleep(EVERY).await;
    }
    let found = bucket.get(key).await?.map(|found| found.value).unwrap_or_default();
    let holder = String::from_utf8_lossy(&found[..found.len().min(SHOWN)]);
    let failure =
        Failure::new(format!("{shown} is locked by {holder:?}, so the command was not run"));
    let longer = if args.wait.is_some() { "a longer --wait" } else { "--wait 10min" };
    Err(failure
        .with_advice(format!("wait for the lock with {longer}"))
        .with_exit(Exit::ConditionFailed))
}

/// Why a lock was not taken, and what that leaves behind.
fn not_taken(error: ClientError, shown: &str, ttl: Duration) -> Failure {
    let is_in_doubt = error.outcome() == Outcome::Indeterminate;
    let text = format!("the command was not run, since {shown} could not be locked: {error}");
    let failure = Failure::new(text).with_exit(Failure::from(error).exit());
    if !is_in_doubt {
        return failure.with_advice("see which nodes are down with `stator cluster status`");
    }
    failure.with_advice(format!(
        "try again: the lock may be taken by now, and then ends within {ttl:?}"
    ))
}

/// The command under way.
struct Running {
    child: Child,
    /// Whether it has a process group of its own, which ends as a whole. At a terminal it needs to be in ours, to read
    /// from it, and the terminal interrupts it by itself.
    has_group: bool,
}

impl Running {
    fn start(command: &[OsString], token: u64) -> Result<Self, Failure> {
        let (program, arguments) = command.split_first().expect("the command line requires one");
        let has_group = !stdin().is_terminal();
        let mut command = Command::new(program);
        command.args(arguments).env("STATOR_FENCE", token.to_string()).kill_on_drop(true);
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| {
            let is_missing = error.kind() == ErrorKind::NotFound;
            let failure = Failure::new(format!("can't run {}: {error}", program.display()));
            let failure = failure.with_exit(Exit::Child(if is_missing { 127 } else { 126 }));
            failure.with_advice("for a line of shell, write -- sh -c '…'")
        })?;
        Ok(Self { child, has_group })
    }

    /// Waits until the command ends, and returns whether it had to, because the lock was lost.
    async fn wait(mut self, lock: &Lock, signals: &mut StopSignals) -> (CommandResult, bool) {
        let ended = |status: io::Result<ExitStatus>| status.map(exit).map_err(Failure::new);
        loop {
            tokio::select! {
                status = self.child.wait() => return (ended(status), false),
                () = lock.lost() => break,
                name = signals.next() => {
                    if self.has_group || name != "SIGINT" {
                        self.signal(Signal::TERM);
                    }
                }
            }
        }
        self.signal(Signal::TERM);
        if timeout(GRACE, self.child.wait()).await.is_err() {
            self.signal(Signal::KILL);
        }
        (ended(self.child.wait().await), true)
    }

    fn signal(&self, signal: Signal) {
        let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) else {
            return;
        };
        // It may have ended meanwhile.
        let _ = if self.has_group {
            kill_process_group(pid, signal)
        } else {
            kill_process(pid, signal)
        };
    }
}

/// The command's own exit status, or 128 and the number of the signal that ended it, as in shells.
fn exit(status: ExitStatus) -> Exit {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    Exit::Child(u8::try_from(code.unwrap_or(1)).unwrap_or(1))
}
