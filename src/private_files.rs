//! Protects data directories, backups and exports from other accounts, since they contain all objects and
//! password hashes.
//!
//! This uses the umask, so that it covers files created by every engine and library. The umask is only ever
//! tightened.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{getegid, umask};

use crate::failure::Failure;

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const GROUP_EXECUTE: u32 = 0o010;
const SETGID: u32 = 0o2000;

/// Makes all files that this process creates from now on private. `target` is their destination, which need
/// not exist yet.
pub(crate) fn restrict_umask(target: &Path) {
    let inherited = umask(Mode::RWXG | Mode::RWXO);
    // Map the bits to `Mode` flags, because the raw mode type is platform-specific.
    let classes = [(GROUP, Mode::RWXG), (OTHERS, Mode::RWXO)];
    let bits = denied_bits(target);
    let denied = classes.into_iter().filter(|(class, _)| bits & class != 0);
    umask(denied.fold(inherited, |mask, (_, mode)| mask | mode));
}

/// Like [`restrict_umask`], for a node's data directory. Also tightens the permissions of subdirectories that
/// an earlier release left accessible. The directory itself is left alone, since it may contain unrelated
/// files.
pub(crate) fn restrict_data_dir(data: &Path) -> io::Result<()> {
    restrict_umask(data);
    if !data.join("identity").is_dir() {
        return Ok(());
    }
    let denied = denied_bits(data);
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        // Quarantined stores are named `store.…`.
        let is_node_dir =
            path.file_prefix().is_some_and(|name| name == "identity" || name == "store");
        if is_node_dir && path.is_dir() {
            let mode = path.metadata()?.mode();
            if mode & denied != 0 {
                fs::set_permissions(&path, Permissions::from_mode(mode & !denied))?;
            }
        }
    }
    Ok(())
}

/// Makes the file to which stdout is redirected private, before a secret is printed to it. A file that has other
/// contents, such as a log, keeps its mode.
pub(crate) fn restrict_stdout() -> Result<(), Failure> {
    let restrict = || {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let metadata = file.metadata()?;
        if metadata.is_file() && metadata.len() == 0 && metadata.mode() & (GROUP | OTHERS) != 0 {
            file.set_permissions(Permissions::from_mode(0o600))?;
        }
        io::Result::Ok(())
    };
    restrict().map_err(|error| {
        Failure::new(format!("the output file can't be closed to other accounts: {error}"))
            .with_advice("redirect the output to a file that you own")
    })
}

/// The permission bits that files in `target` must not have. A group keeps its access if the directory was
/// set up for sharing with it.
fn denied_bits(target: &Path) -> u32 {
    let target = std::path::absolute(target).unwrap_or_default();
    let nearest = target.ancestors().find(|path| path.is_dir());
    let Some(nearest) = nearest.and_then(|path| path.canonicalize().ok()) else {
        return GROUP | OTHERS;
    };
    let dirs: Vec<_> = nearest.ancestors().map_while(|path| path.metadata().ok()).collect();
    let is_group_only = |mode: u32| mode & (GROUP_EXECUTE | OTHERS) == GROUP_EXECUTE;
    let is_setgid = |mode: u32| mode & (GROUP_EXECUTE | SETGID) == GROUP_EXECUTE | SETGID;
    let is_for_other_group =
        |dir: &fs::Metadata| is_group_only(dir.mode()) && dir.gid() != getegid().as_raw();
    match dirs.first().map(MetadataExt::mode) {
        Some(mode) if is_setgid(mode) => OTHERS,
        // An enclosing directory is shared with another group. New files don't inherit that group, so its
        // members rely on the "other" permission bits. The directory itself keeps everyone else out.
        _ if dirs.iter().any(is_for_other_group) => 0,
        Some(mode) if is_group_only(mode) => OTHERS,
        _ => GROUP | OTHERS,
    }
}
