//! `stator import`: imports files from a directory, JSON or CSV records, or Redis keys.

mod totals;

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{BufReader, Cursor, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use indicatif::ProgressBar;
use stator_backup::import::dir::SourceDir;
use stator_backup::import::{
    self, Address, Import, Input, Layout, Quoting, RdbOptions, Redis, Stream, Syntax, Tolerance,
};
use stator_backup::{ImportJournals, MARKER_FILE, is_rdb};
use stator_client::{Client, ClientError, Outcome};
use stator_core::lifecycle::Databases;
use stator_core::object::BucketName;
use stator_core::quote::shell_path;
use stator_remote::remote;
use stator_tool::import::Mode;

use crate::cli::{Format, ImportArgs};
use crate::commands::files::{self, Bar};
use crate::failure::{self, CommandResult, Exit, Failure};
use crate::open_files;
use crate::signals::StopSignals;

const GZIP_MAGIC: &[u8] = &[0x1F, 0x8B];
/// Enough to include the magic of a tar archive.
const HEADER_BYTES: u64 = 265;

/// The source of an import.
enum Source {
    Folder,
    /// JSON or CSV, with the syntax if the flags or the name imply one.
    Text(Input, Option<Syntax>),
    Rdb(Input),
    Redis(Address),
}

pub(super) async fn run(args: ImportArgs) -> CommandResult {
    let file_progress = ProgressBar::hidden();
    let source = Source::detect(&args, &file_progress)?;
    check_flags(&source, &args)?;
    let bucket = args.bucket.as_ref().map(|bucket| Bytes::copy_from_slice(bucket.as_bytes()));
    if let (Source::Rdb(_) | Source::Redis(_), Some(bucket)) = (&source, &bucket)
        && !is_redis_database(bucket)
    {
        anstream::eprintln!(
            "note: Redis clients don't see this bucket. Databases 0 to 15 are redis.0 to redis.15, and 16 to 31 are \
             strong.redis.0 to strong.redis.15"
        );
    }
    let tls = args.connection.certificates.read()?;
    let (path, encoding) = (args.source.clone(), args.encoding);
    let stream = match (source, bucket) {
        (Source::Folder, Some(bucket)) => {
            Stream::Folder { dir: SourceDir::scan(&path, &args.exclude)?, bucket }
        }
        (Source::Text(input, syntax), bucket) => {
            Stream::Text { input, path, encoding, layout: layout(&args, bucket, syntax) }
        }
        (Source::Rdb(input), Some(bucket)) => {
            let options = RdbOptions { bucket, db: args.db, as_json: args.as_json };
            Stream::Rdb { input, path, options }
        }
        (Source::Redis(address), Some(bucket)) => {
            Stream::Redis(Redis { address, tls, bucket, as_json: args.as_json })
        }
        _ => return Err(Failure::usage("the bucket is missing")),
    };
    let folder = if let Stream::Folder { dir, .. } = &stream { Some(dir.left_out()) } else { None };
    let client = args.connection.admin_client().await?;
    client.ready().await?;
    let client = args.connection.with_failover(client).await?;
    record_import(&client).await?;
    if args.all {
        // Each bucket has a journal.
        open_files::raise_limit();
    }
    let signal = StopSignals::listen()?.first();
    let stop = async {
        Failure::new(format!("{}: the import is not complete", signal.await.unwrap_or("a signal")))
            .with_advice("run the same import again: objects already stored are skipped")
    };
    let bar = Bar::for_file(file_progress);
    let (totals, result) =
        Box::pin(import::run(&remote(&client), options(&args), stream, &bar, stop)).await;
    drop(bar);
    if result.is_ok() || totals.read > 0 {
        totals::report(&totals, folder, args.connection.json)?;
    }
    match (totals.check(), result) {
        // Other objects have been named one by one.
        (Err(of_objects), Err(of_source)) if !totals.left_out.is_empty() => {
            failure::report(&of_objects);
            Err(of_source)
        }
        (of_objects, of_source) => of_source.and(of_objects).map(|()| Exit::Success),
    }
}

fn options(args: &ImportArgs) -> Import {
    let mode = match (args.add, args.overwrite) {
        (true, _) => Mode::Add,
        (_, true) => Mode::Overwrite,
        _ => Mode::Report,
    };
    Import {
        jobs: args.jobs.get(),
        mode,
        tolerance: Tolerance { is_lenient: args.lenient, is_partial: args.partial },
        journals: Box::new(ImportJournals::new(args.state_file.clone(), files::state_dir())),
    }
}

/// Keeps removed nodes from handing over older objects. This is idempotent, so it is repeated at the next endpoint even
/// if it may have arrived.
async fn record_import(client: &Client) -> Result<(), ClientError> {
    let attempt = || stator_remote::retry(|| client.record_restore());
    match attempt().await {
        Err(error) if error.outcome() == Outcome::Indeterminate => attempt().await,
        result => result,
    }
}

fn layout(args: &ImportArgs, bucket: Option<Bytes>, syntax: Option<Syntax>) -> Layout {
    match (args.key_field.clone(), bucket) {
        (Some(key_field), Some(bucket)) => Layout::Records { bucket, key_field, syntax },
        (_, bucket) => Layout::Lines { bucket },
    }
}

/// The syntax implied by the flags or the file extension.
fn syntax(args: &ImportArgs, name: &Path) -> Option<Syntax> {
    let extension = name.extension().unwrap_or_default().to_ascii_lowercase();
    let is_json = extension == "json" || files::is_jsonl(name);
    if args.format == Some(Format::Jsonl) || is_json && args.separator.is_none() {
        return Some(Syntax::Json);
    }
    let quoting = match args.escape {
        Some(escape) => Quoting::Escaped(escape),
        None if args.no_quotes => Quoting::None,
        None => Quoting::Doubled,
    };
    let is_csv = quoting != Quoting::Doubled
        || args.separator.is_some()
        || extension == "csv"
        || extension == "tsv";
    is_csv.then_some(Syntax::Csv { separator: args.separator, quoting })
}

impl Source {
    /// `progress` counts the bytes that are read of a file.
    fn detect(args: &ImportArgs, progress: &ProgressBar) -> Result<Self, Failure> {
        let path = &args.source;
        if let Some(address) = path.to_str().and_then(|text| Address::parse(text, args.db)) {
            return address.map(Self::Redis);
        }
        if args.format.is_none() {
            reject_mistaken_source(path)?;
        }
        let is_known = syntax(args, path).is_some()
            || args.key_field.is_some()
            || ["rdb", "gz"].iter().any(|known| path.extension() == Some(OsStr::new(known)));
        let is_stdin = path == Path::new("-") && args.format != Some(Format::Files);
        if args.format == Some(Format::Files)
            || !is_stdin && (path.is_dir() || !(path.exists() || is_known))
        {
            return Ok(Self::Folder);
        }
        let read_error = |error| Failure::new(format!("can't read {}: {error}", path.display()));
        let file: Box<dyn Read + Send> = if is_stdin {
            Box::new(std::io::stdin())
        } else {
            let file = File::open(path).map_err(read_error)?;
            if let Some(regular) = file.metadata().ok().filter(Metadata::is_file) {
                progress.set_length(regular.len());
            }
            Box::new(progress.wrap_read(file))
        };
        let (mut header, mut input) = peek(file).map_err(read_error)?;
        let is_gzip = header.starts_with(GZIP_MAGIC);
        if is_gzip {
            (header, input) = peek(Box::new(MultiGzDecoder::new(input))).map_err(read_error)?;
        }
        if let Some((kind, advice)) = archive(&header) {
            return Err(Failure::usage(format!("{} is {kind}", path.display())).with_advice(advice));
        }
        if let Some((kind, program)) = decompressor(&header) {
            let name = shell_path(path);
            let command = if is_gzip {
                format!("gunzip -c {name} | {program}")
            } else {
                format!("{program} -c {name}")
            };
            return Err(Failure::usage(format!("{} is compressed with {kind}", path.display()))
                .with_advice(format!(
                    "unpack it on the way: `{command} | stator import BUCKET -`"
                )));
        }
        import::refuse_commands(path, &header)?;
        if is_rdb(&header) && args.format.is_none() {
            return Ok(Self::Rdb(input));
        }
        let has_suffix =
            is_gzip && path.extension().is_some_and(|suffix| suffix.eq_ignore_ascii_case("gz"));
        let syntax = syntax(args, &if has_suffix { path.with_extension("") } else { path.clone() });
        if args.key_field.is_none() && matches!(syntax, Some(Syntax::Csv { .. })) {
            return Err(Failure::usage(format!(
                "the key column of {} is not named",
                path.display()
            ))
            .with_advice("add --key-field NAME, with a name from its header"));
        }
        // For any other regular file, the user may have meant to store it as a single object.
        if syntax.is_some() || args.key_field.is_some() || is_stdin || !path.is_file() {
            Ok(Self::Text(input, syntax))
        } else if is_gzip {
            Err(Failure::usage(format!("the name {} doesn't tell what the file holds", path.display()))
                .with_advice("add --key-field NAME for records, or --format jsonl for an export. To store it as it is, use `stator put`"))
        } else {
            Ok(Self::Folder)
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Folder => "a folder",
            Self::Text(..) => "JSON or CSV",
            Self::Rdb(_) => "an RDB file",
            Self::Redis(_) => "Redis",
        }
    }
}

/// Returns the first bytes of an input, and the whole input.
fn peek(mut input: Box<dyn Read + Send>) -> std::io::Result<(Vec<u8>, Input)> {
    let mut header = Vec::new();
    input.by_ref().take(HEADER_BYTES).read_to_end(&mut header)?;
    Ok((header.clone(), BufReader::new(Box::new(Cursor::new(header).chain(input)))))
}

fn is_redis_database(bucket: &[u8]) -> bool {
    let mut names = (0..Databases::COUNT).flat_map(|number| {
        [BucketName::for_redis_database(number), BucketName::for_strong_redis_database(number)]
    });
    names.any(|name| name.as_bytes() == bucket)
}

/// Rejects paths that look like a backup target, a Redis AOF or a server address.
fn reject_mistaken_source(path: &Path) -> Result<(), Failure> {
    let name = path.display().to_string();
    if path.join(MARKER_FILE).exists() {
        return Err(Failure::usage(format!("{name} holds backups")).with_advice(format!(
            "use `stator restore {}`, or add --format files to store its files as objects",
            shell_path(path)
        )));
    }
    import::refuse_aof(path)?;
    let has_port = name.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port && !path.exists() {
        return Err(Failure::usage(format!("the folder {name} does not exist"))
            .with_advice(format!("for a Redis, write redis://{name}")));
    }
    Ok(())
}

/// The compression of a file with this header, if it has any, and the program that undoes it.
fn decompressor(header: &[u8]) -> Option<(&'static str, &'static str)> {
    match header {
        [0x1F, 0x8B, ..] => Some(("gzip", "gunzip")),
        [0x28, 0xB5, 0x2F, 0xFD, ..] => Some(("zstd", "unzstd")),
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31, 0x41, 0x59, 0x26, ..] => Some(("bzip2", "bunzip2")),
        [0xFD, b'7', b'z', b'X', b'Z', 0, ..] => Some(("xz", "unxz")),
        _ => None,
    }
}

/// The kind of a file with this header, if it holds other files, and what to do with it.
fn archive(header: &[u8]) -> Option<(&'static str, &'static str)> {
    match (header, header.get(257..263)) {
        ([b'P', b'K', 3, 4, ..], _) => {
            Some(("a ZIP archive or a workbook", "unpack it, or save the sheet as CSV"))
        }
        ([0xD0, 0xCF, 0x11, 0xE0, ..], _) => Some(("a workbook", "save the sheet as CSV")),
        (_, Some(b"ustar\0" | b"ustar ")) if header.contains(&0) => {
            Some(("a tar archive", "unpack it, and import its file or its folder"))
        }
        _ => None,
    }
}

/// Rejects flags that don't apply to the source, rather than silently ignoring them.
fn check_flags(source: &Source, args: &ImportArgs) -> Result<(), Failure> {
    let (is_folder, is_text) =
        (matches!(source, Source::Folder), matches!(source, Source::Text(..)));
    let checks = [
        ("--exclude", !args.exclude.is_empty() && !is_folder),
        ("--all", args.all && !is_text),
        ("--key-field", args.key_field.is_some() && !is_text),
        ("--encoding", args.encoding.is_some() && !is_text),
        ("--lenient", args.lenient && !is_text),
        ("--partial", args.partial && is_text),
        ("--db", args.db.is_some() && (is_folder || is_text)),
        ("--as-json", args.as_json && (is_folder || is_text)),
    ];
    let Some((flag, _)) = checks.into_iter().find(|(_, is_inapplicable)| *is_inapplicable) else {
        return Ok(());
    };
    let failure = Failure::usage(format!("{flag} has no meaning for {}", source.name()));
    Err(match flag {
        "--all" => failure.with_advice("name the bucket: `stator import BUCKET SOURCE`"),
        _ => failure.with_advice("leave it out"),
    })
}
