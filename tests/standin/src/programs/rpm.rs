//! The stand-in `rpm`. It answers queries and unpacks packages.

use anyhow::Result;
use camino::Utf8Path;

use super::repositories::of_file;
use super::{Call, dpkg, err, exit, out};
use crate::fault::Point;
use crate::rpm::RpmDatabase;

pub(super) fn rpm(call: &Call) -> Result<()> {
    let mut database = RpmDatabase::read(&call.node)?;
    match call.operands().as_slice() {
        [pattern] if call.has(&["--query"]) => {
            let start = pattern.trim_end_matches('*');
            for (name, version) in database.packages.iter().filter(|(name, _)| name.starts_with(start)) {
                out(format_args!("{name}\t{version}"));
            }
            Ok(())
        }
        [name] if call.has(&["--verify"]) => {
            if database.of(name).len() == 1 {
                Ok(())
            } else {
                Err(exit(1, ""))
            }
        }
        [file] if call.has(&["--checksig"]) => {
            let whole = of_file(file).is_some();
            out(format_args!("{file}: {}", if whole { "digests OK" } else { "DIGESTS NOT OK" }));
            if whole { Ok(()) } else { Err(exit(1, "")) }
        }
        [folder, file] if call.has(&["--install"]) && call.has(&["--root"]) => {
            err("rpm: RPM should not be used directly install RPM packages, use Alien instead!");
            dpkg::unpack_into(file, Utf8Path::new(folder))
        }
        // The stand-in's `--erase` removes the package from rpm's database, but deletes no files.
        // If two versions of the package are installed, the files of both stay.
        packages if call.has(&["--erase"]) => {
            let is_kept = |(name, version): &(String, String)| {
                !packages.iter().any(|package| *package == format!("{name}-{version}"))
            };
            database.packages.retain(is_kept);
            database.write(&call.node)
        }
        _ => Err(exit(1, "rpm: unknown option")),
    }
}

/// Installs a package and then removes its earlier version, as rpm does.
pub(super) fn put_in_place(call: &Call, name: &str, version: &str) -> Result<()> {
    call.node.unpack(name, version)?;
    let mut both = RpmDatabase::read(&call.node)?;
    let package = (name.to_owned(), version.to_owned());
    both.packages.retain(|installed| *installed != package);
    both.packages.push(package);
    both.write(&call.node)?;
    call.point(&Point::AptUnpacked(name.to_owned()), 1)?;
    std::thread::sleep(call.node.facts()?.delays.stage);
    both.packages.retain(|(installed, of)| installed != name || of == version);
    both.write(&call.node)
}
