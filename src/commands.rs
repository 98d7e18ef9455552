//! The commands, with one file each.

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
    // `serve` reports them in the node's log.
    if !matches!(cli.command, Command::Serve(_)) {
        for (name, meant) in misspelt_variables() {
            anstream::eprintln!("warning: unknown variable {name} (did you mean {meant}?)");
        }
    }
    // An export to stdout has a writer of its own.
    if matches!(
        cli.command,
        Command::Import(_)
            | Command::Export(_)
            | Command::Backup(_)
            | Command::Restore(_)
            | Command::Bucket(BucketCommand::Copy(_))
            | Command::AcceptLoss { .. }
            | Command::DeclareRestore { .. }
            | Command::Verify(_)
            | Command::Cluster(ClusterCommand::SafeToStop { .. })
    ) {
        output::is_only_a_report();
    }
    if let Some(target) = private_target(&cli.command) {
        private_files::create_in(&target);
    }
    #[cfg(target_os = "linux")]
    if matches!(cli.command, Command::Backup(_)) {
        // Clearing a huge page keeps a processor from a node on this machine, on a virtual one for milliseconds.
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    let mut runtime = match cli.command {
        // One thread saves a backup two hand-overs for each page.
        Command::Backup(_) => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = runtime
        .enable_all()
        .build()
        .map_err(|error| Failure::new(format!("can't start threads: {error}")))?;
    let ended = match cli.command {
        // A node outlives the panic of a connection, and its status says how it stopped.
        command @ Command::Serve(_) => runtime.block_on(execute(command)),
        command => panics::fail_on_panic(|| runtime.block_on(execute(command))),
    };
    // A write to a disk that hangs must not keep the process.
    runtime.shutdown_background();
    ended
}

/// Where a command writes objects. `serve` learns that from its settings.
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
