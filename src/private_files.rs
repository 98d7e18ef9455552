//! Keeps data directories, backups and exports from other accounts. They hold all objects, and the hashes of passwords.
//!
//! The umask does this, so that it covers the files of every engine and library. It only ever gets stricter.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::{getegid, umask};

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const GROUP_ENTERS: u32 = 0o010;
const SETGID: u32 = 0o2000;

/// Makes every file private that this process creates from now on. `target` is where they go; it need not exist.
pub(crate) fn create_in(target: &Path) {
    let inherited = umask(Mode::RWXG | Mode::RWXO);
    // The type of raw modes differs between systems.
    let classes = [(GROUP, Mode::RWXG), (OTHERS, Mode::RWXO)];
    let bits = denied_bits(target);
    let denied = classes.into_iter().filter(|(class, _)| bits & class != 0);
    umask(denied.fold(inherited, |mask, (_, mode)| mask | mode));
}

/// The same for a node's data directory. Also closes the folders that an earlier release has left open there, but not
/// the directory itself, which may hold more than the node's files.
pub(crate) fn create_in_data_directory(data: &Path) -> io::Result<()> {
    create_in(data);
    if !data.join("identity").is_dir() {
        return Ok(());
    }
    let denied = denied_bits(data);
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        // Stores that were set aside are `store.…`.
        let is_ours = path.file_prefix().is_some_and(|name| name == "identity" || name == "store");
        if is_ours && path.is_dir() {
            let mode = path.metadata()?.mode();
            if mode & denied != 0 {
                fs::set_permissions(&path, Permissions::from_mode(mode & !denied))?;
            }
        }
    }
    Ok(())
}

/// The permissions that files in `target` must not have. A group keeps its access if the folder was prepared for it.
fn denied_bits(target: &Path) -> u32 {
    let target = std::path::absolute(target).unwrap_or_default();
    let nearest = target.ancestors().find(|path| path.is_dir());
    let Some(nearest) = nearest.and_then(|path| path.canonicalize().ok()) else {
        return GROUP | OTHERS;
    };
    let folders: Vec<_> = nearest.ancestors().map_while(|path| path.metadata().ok()).collect();
    let is_for_group = |mode: u32| mode & (GROUP_ENTERS | OTHERS) == GROUP_ENTERS;
    let passes_group_on = |mode: u32| mode & (GROUP_ENTERS | SETGID) == GROUP_ENTERS | SETGID;
    let is_for_other_group =
        |folder: &fs::Metadata| is_for_group(folder.mode()) && folder.gid() != getegid().as_raw();
    match folders.first().map(MetadataExt::mode) {
        Some(mode) if passes_group_on(mode) => OTHERS,
        // New files don't get that group, so its members read them as others. The folder keeps everybody else out.
        _ if folders.iter().any(is_for_other_group) => 0,
        Some(mode) if is_for_group(mode) => OTHERS,
        _ => GROUP | OTHERS,
    }
}
