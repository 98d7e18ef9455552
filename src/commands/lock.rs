//! `stator lock`: runs a command while this process holds a lock.

use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal, stdin};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use stator_client::human::clamp_duration;
use stator_client::{ClientError, Lock, Outcome, StrongBucket};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::cli::LockArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::signals::{StopSignals, signal_number};

/// How often to retry a lock that is held elsewhere.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The limit on how much of a lock's value is printed, since it can be arbitrary data.
const MAX_HOLDER_BYTES: usize = 100;
/// How long to try releasing a lock that has probably expired.
const EXPIRED_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the command has to exit after SIGTERM, before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

pub(super) async fn run(args: LockArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let display_name = format!("{}/{}", format_key(&bucket), format_key(&key));
    let bucket =
        args.connection.strong_bucket(bucket, args.wait.filter(|wait| !wait.is_zero())).await?;
    let mut signals = StopSignals::listen()?;
    let lock = tokio::select! {
        lock = acquire(&bucket, &key, &display_name, &args) => lock?,
        name = signals.next() => {
            let text = format!("{name} came before {display_name} was locked: the command was not run");
            let failure = Failure::new(text).with_exit(Exit::Child(128 + signal_number(name)));
            let ttl = args.ttl;
            return Err(failure.with_advice(format!("try again: if the lock was taken, it ends within {ttl:?}")));
        }
    };
    let (result, was_stopped) = match ChildProcess::start(&args.command, lock.token()) {
        Ok(child) => child.wait(&lock, &mut signals).await,
        Err(failure) => (Err(failure), false),
    };
    let may_be_lost = was_stopped || !lock.is_surely_held();
    let release_timeout = if may_be_lost { EXPIRED_RELEASE_TIMEOUT } else { args.ttl };
    match timeout(release_timeout, lock.release()).await {
        Ok(Ok(true)) if !was_stopped => result,
        Ok(Err(_)) | Err(_) if !may_be_lost => {
            // An unreleased lock expires on its own.
            anstream::eprintln!(
                "warning: no node could release {display_name}: it stays locked for up to {:?}",
                args.ttl
            );
            result
        }
        _ => {
            let detail = match (was_stopped, stdin().is_terminal()) {
                (true, true) => ", so the command was stopped, but not its children",
                (true, false) => ", so the command was stopped",
                (false, _) => "",
            };
            let text = format!(
                "the lock on {display_name} was lost while the command ran{detail}: somebody else may have run at the same time"
            );
            Err(Failure::new(text).with_exit(Exit::ConditionFailed))
        }
    }
}

/// Acquires the lock, retrying for up to `--wait`.
async fn acquire(
    bucket: &StrongBucket,
    key: &[u8],
    display_name: &str,
    args: &LockArgs,
) -> Result<Lock, Failure> {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let holder_name = format!("process {} on {host}", std::process::id());
    let deadline = Instant::now() + clamp_duration(args.wait.unwrap_or_default());
    loop {
        match bucket.lease(key, holder_name.clone(), args.ttl).await {
            Ok(Some(lock)) => return Ok(lock),
            Ok(None) => {}
            Err(error) => return Err(acquire_error(error, display_name, args.ttl)),
        }
        if Instant::now() + RETRY_INTERVAL > deadline {
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    let current = bucket.get(key).await?.map(|current| current.value).unwrap_or_default();
    let holder = String::from_utf8_lossy(&current[..current.len().min(MAX_HOLDER_BYTES)]);
    let failure =
        Failure::new(format!("{display_name} is locked by {holder:?}, so the command was not run"));
    let suggestion = if args.wait.is_some() { "a longer --wait" } else { "--wait 10min" };
    Err(failure
        .with_advice(format!("wait for the lock with {suggestion}"))
        .with_exit(Exit::ConditionFailed))
}

/// The error for a failed acquisition. After an indeterminate outcome, the lock may still have been taken.
fn acquire_error(error: ClientError, display_name: &str, ttl: Duration) -> Failure {
    let is_indeterminate = error.outcome() == Outcome::Indeterminate;
    let text =
        format!("the command was not run, since {display_name} could not be locked: {error}");
    let failure = Failure::new(text).with_exit(Failure::from(error).exit());
    if !is_indeterminate {
        return failure.with_advice("see which nodes are down with `stator cluster status`");
    }
    failure.with_advice(format!(
        "try again: the lock may be taken by now, and then ends within {ttl:?}"
    ))
}

/// The running child process.
struct ChildProcess {
    child: Child,
    /// The child's own process group, which gets the signals. On a
    /// terminal, the child must stay in our group to read input, so it receives SIGINT directly.
    group: Option<Pid>,
    /// Killed on drop. `None` on a system without a shell.
    _watchdog: Option<Child>,
}

impl ChildProcess {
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
        let pid = pid_of(&child);
        let watchdog = pid.and_then(|pid| spawn_watchdog(pid, has_group).ok());
        Ok(Self { child, group: pid.filter(|_| has_group), _watchdog: watchdog })
    }

    /// Waits for the command to exit. Also returns whether it was stopped because the lock was lost.
    async fn wait(mut self, lock: &Lock, signals: &mut StopSignals) -> (CommandResult, bool) {
        let to_result =
            |status: io::Result<ExitStatus>| status.map(exit_code).map_err(Failure::new);
        loop {
            tokio::select! {
                status = self.child.wait() => return (to_result(status), false),
                () = lock.lost() => break,
                name = signals.next() => {
                    if self.group.is_some() || name != "SIGINT" {
                        self.signal(Signal::TERM);
                    }
                }
            }
        }
        self.signal(Signal::TERM);
        let all_exited = async {
            let _ = self.child.wait().await;
            // A shell exits at once, without waiting for its children.
            while self.group.is_some_and(|group| test_kill_process_group(group).is_ok()) {
                sleep(RETRY_INTERVAL).await;
            }
        };
        if timeout(GRACE_PERIOD, all_exited).await.is_err() {
            self.signal(Signal::KILL);
        }
        (to_result(self.child.wait().await), true)
    }

    fn signal(&self, signal: Signal) {
        // The process may already have exited.
        let _ = match self.group {
            Some(group) => kill_process_group(group, signal),
            None => pid_of(&self.child).map_or(Ok(()), |pid| kill_process(pid, signal)),
        };
    }
}

/// Starts a shell that stops the command if this process is killed, which closes the shell's stdin. Otherwise the command
/// would run on beside the lock's next holder.
fn spawn_watchdog(command: Pid, has_group: bool) -> io::Result<Child> {
    let script = r#"read -r _; kill -s TERM -- "$0" || exit; sleep "$1"; kill -s KILL -- "$0""#;
    let pid = command.as_raw_nonzero().get();
    let target = if has_group { -pid } else { pid };
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, &target.to_string(), &GRACE_PERIOD.as_secs().to_string()]);
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    // In a group of its own, it outlives a kill of ours.
    shell.process_group(0).kill_on_drop(true).spawn()
}

fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.cast_signed())
}

/// The command's exit code, or 128 plus the number of the signal that killed it, as in shells.
fn exit_code(status: ExitStatus) -> Exit {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    Exit::Child(u8::try_from(code.unwrap_or(1)).unwrap_or(1))
}
