//! Finds the mounted file system that contains an open file.

use std::os::fd::{AsRawFd, OwnedFd};

use camino::Utf8Path;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::trees::{Moment, Mount};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::files::failed;

/// The file system of an open file; `None` if its mount is not visible to this process.
pub(super) fn of(file: &OwnedFd) -> HostResult<Option<Mount>> {
    let about = read(&format!("/proc/self/fdinfo/{}", file.as_raw_fd()))?;
    let Some(id) = about.lines().find_map(|line| line.strip_prefix("mnt_id:")) else {
        return Ok(None);
    };
    let mount = in_table(&read("/proc/self/mountinfo")?, id.trim());
    Ok(mount.map(|mount| Mount { created: created(&mount.point.replace("\\040", " ")), ..mount }))
}

/// Linux reports zero if the file system does not record the time.
fn created(path: &str) -> Option<Moment> {
    let time = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).ok()?.stx_btime;
    (time.tv_sec > 0).then_some(Moment(time.tv_sec, time.tv_nsec))
}

#[expect(clippy::disallowed_methods, reason = "this is host::Trees")]
fn read(path: &str) -> HostResult<String> {
    std::fs::read(path)
        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
        .map_err(failed("cannot read", Utf8Path::new(path)))
}

/// Finds the mount with this id in `table`, the content of `/proc/self/mountinfo`. See proc(5) for
/// the format.
fn in_table(table: &str, id: &str) -> Option<Mount> {
    let line = table.lines().find(|line| line.split(' ').next() == Some(id))?;
    let (place, system) = line.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let mut system = system.split(' ');
    Some(Mount {
        root: place.next()?.to_owned(),
        point: place.next()?.to_owned(),
        kind: system.next()?.to_owned(),
        source: system.next()?.to_owned(),
        created: None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TABLE: &str = "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n\
                         36 22 98:0 /mnt1 /data\\040x rw,noatime master:1 shared:2 - xfs /dev/vdb rw,errors=continue\n";

    #[test]
    fn mountinfo_line_with_optional_fields_is_parsed() {
        let mount = in_table(TABLE, "36").unwrap();
        let found = (mount.root.as_str(), mount.point.as_str(), mount.kind.as_str(), mount.source.as_str());
        assert_eq!(found, ("/mnt1", "/data\\040x", "xfs", "/dev/vdb"));
        assert_eq!(in_table(TABLE, "3"), None);
    }

    #[test]
    fn mount_of_a_file_is_found_from_its_file_descriptor() {
        let file = rustix::fs::open("/proc", rustix::fs::OFlags::PATH, rustix::fs::Mode::empty()).unwrap();
        assert_eq!(of(&file).unwrap().unwrap().kind, "proc");
    }

    proptest! {
        /// The generated mountinfo fields contain no spaces. Real fields contain none either,
        /// because the kernel escapes each space in a path as `\040`.
        #[test]
        fn every_mount_in_mountinfo_is_found_by_its_id(
            mounts in prop::collection::vec(("/[!-~]{0,9}", "/[!-~]{0,9}", "( shared:[0-9])*", "[a-z.]{1,9}", "[!-~]{0,9}"), 1..12),
        ) {
            let line = |(id, (root, point, optional, kind, source)): (usize, &(String, String, String, String, String))| {
                format!("{id} 1 8:1 {root} {point} rw{optional} - {kind} {source} rw")
            };
            let table = mounts.iter().enumerate().rev().map(line).collect::<Vec<_>>().join("\n");
            for (id, (root, point, _, kind, source)) in mounts.into_iter().enumerate() {
                prop_assert_eq!(in_table(&table, &id.to_string()), Some(Mount { point, kind, source, root, created: None }));
            }
        }
    }
}
