//! Subcommand implementations, one per module.

mod accept_loss;
mod add;
mod backup;
mod bucket;
mod cert;
mod cluster;
mod declare_restore;
mod delete;
mod du;
mod export;
mod files;
mod get;
mod import;
mod keys;
mod locate;
mod lock;
mod man;
mod put;
mod range;
mod restore;
mod secret;
mod serve;
mod user;
mod verify;
mod watch;

use std::path::PathBuf;

use crate::cli::{BackupCommand, BucketCommand, Cli, ClusterCommand, Command};
use crate::config::misspelt_variables;
use crate::failure::{CommandResult, Failure};
use crate::{bench, demo, output, panics, private_files};

pub(crate) fn run(cli: Cli) -> CommandResult {
    // `serve` reports misspelt variables in the node's log instead.
    if !matches!(cli.command, Command::Serve(_)) {
        for (name, suggestion) in misspelt_variables() {
            anstream::eprintln!("warning: unknown variable {name} (did you mean {suggestion}?)");
        }
    }
    let is_tool = matches!(
        cli.command,
        Command::Import(_)
            | Command::Export(_)
            | Command::Backup(_)
            | Command::Restore(_)
            | Command::Bucket(BucketCommand::Copy(_))
    );
    // These commands print only a report, so a closed stdout must not abort them. An export to stdout uses a
    // separate writer for its data.
    if is_tool
        || matches!(
            cli.command,
            Command::AcceptLoss { .. }
                | Command::DeclareRestore { .. }
                | Command::Verify(_)
                | Command::Cluster(ClusterCommand::SafeToStop { .. })
        )
    {
        output::ignore_broken_pipe();
    }
    if let Some(target) = private_target(&cli.command) {
        private_files::restrict_umask(&target);
    }
    #[cfg(target_os = "linux")]
    if is_tool {
        // Zeroing a huge page can occupy a CPU for milliseconds in a VM. That would stall a node on the same
        // machine, and take longer than a small job.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    let mut builder = match cli.command {
        // A single-threaded runtime avoids two cross-thread handoffs per page of a backup.
        Command::Backup(_) => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = builder
        .enable_all()
        .build()
        .map_err(|error| Failure::new(format!("can't start threads: {error}")))?;
    let result = match cli.command {
        // A node survives panics in connection tasks, so they must not affect its exit status.
        command @ Command::Serve(_) => runtime.block_on(execute(command)),
        command => panics::fail_on_panic(|| runtime.block_on(execute(command))),
    };
    // Don't let a write to a hung disk block the exit.
    runtime.shutdown_background();
    result
}

/// The path under which a command writes object data. `None` for `serve`, which gets the path from its
/// settings.
fn private_target(command: &Command) -> Option<PathBuf> {
    match command {
        Command::Backup(args) => match &args.command {
            Some(BackupCommand::Prune { target, .. }) => Some(target.into()),
            _ => args.target.as_ref().map(PathBuf::from),
        },
        Command::Export(args) => Some(args.target.clone()),
        Command::Demo(args) => Some(args.data.clone().unwrap_or_else(std::env::temp_dir)),
        Command::AcceptLoss { data } | Command::DeclareRestore { data, .. } => Some(data.clone()),
        _ => None,
    }
}

async fn execute(command: Command) -> CommandResult {
    match command {
        Command::Backup(args) => backup::run(args).await,
        Command::Restore(args) => restore::run(args).await,
        Command::DeclareRestore { data, whole_cluster, above } => {
            declare_restore::run(&data, whole_cluster.then_some(above.unwrap_or_default()))
        }
        Command::AcceptLoss { data } => accept_loss::run(&data),
        Command::Demo(args) => demo::run(args).await,
        Command::Serve(args) => serve::run(*args).await,
        Command::Get(args) => get::run(args).await,
        Command::Put(args) => put::run(args).await,
        Command::Delete(args) => delete::run(args).await,
        Command::Add(args) => add::run(args).await,
        Command::Lock(args) => lock::run(args).await,
        Command::Locate(args) => locate::run(args).await,
        Command::Keys(args) => keys::run(args).await,
        Command::Range(args) => range::run(args).await,
        Command::Watch(args) => watch::run(args).await,
        Command::Du(args) => du::run(args).await,
        Command::Import(args) => import::run(args).await,
        Command::Export(args) => export::run(args).await,
        Command::Bucket(command) => bucket::run(command).await,
        Command::User(command) => user::run(command).await,
        Command::Cluster(command) => cluster::run(command).await,
        Command::Status(args) => cluster::run(ClusterCommand::Status(args)).await,
        Command::Verify(args) => verify::run(args).await,
        Command::Bench(args) => bench::run(*args).await,
        Command::Secret(args) => secret::run(&args),
        Command::Cert(args) => cert::run(&args),
        Command::Completions { shell } => man::completions(shell),
        Command::Man { command } => man::page(command.as_deref()),
    }
}
