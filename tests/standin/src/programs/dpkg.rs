//! `dpkg`, `dpkg-query` and `dpkg-deb`.

use std::fs;

use anyhow::Result;
use camino::Utf8Path;

use super::repositories::of_file;
use super::{Call, exit, out};
use crate::packages::{Dpkg, Package};

pub(super) fn dpkg(call: &Call) -> Result<()> {
    let mut status = Dpkg::read(&call.node)?;
    let unpacked: Vec<Package> = status.iter().filter(|package| !package.configured).cloned().collect();
    let arguments: Vec<&str> =
        call.arguments().into_iter().filter(|argument| !argument.starts_with("--force-")).collect();
    match arguments.as_slice() {
        ["--audit" | "-C"] => {
            if !unpacked.is_empty() {
                out("The following packages have been unpacked but not yet configured.");
                out("They must be configured using dpkg --configure or the configure");
                out("menu option in dselect for them to work:");
            }
            for package in &unpacked {
                out(format_args!(" {:<20} stand-in package", package.name));
            }
        }
        ["--configure", "-a" | "--pending"] => {
            for package in unpacked {
                out(format_args!("Setting up {} ({}) ...", package.name, package.version));
                status.set(Package { configured: true, ..package });
                status.write(&call.node)?;
            }
        }
        _ => return Err(exit(2, "dpkg: error: need an action option")),
    }
    Ok(())
}

pub(super) fn query(call: &Call) -> Result<()> {
    let format = call.value(&["-f", "--showformat"]).unwrap_or("${Package}\\t${Version}\\n");
    let status = Dpkg::read(&call.node)?;
    let patterns = call.operands();
    // The only supported wildcard is a `*` at the end of a package name.
    let matches = |pattern: &str, package: &Package| match pattern.strip_suffix('*') {
        Some(start) => package.name.starts_with(start),
        None => package.name == pattern,
    };
    let mut found = String::new();
    for package in status.iter().filter(|package| patterns.iter().any(|pattern| matches(pattern, package))) {
        found += &format
            .replace("${Package}", &package.name)
            .replace("${Version}", &package.version)
            .replace("${db:Status-Abbrev}", &package.abbreviation())
            .replace("${db:Status-Want}", if package.held { "hold" } else { "install" })
            .replace("\\t", "\t")
            .replace("\\n", "\n");
    }
    if !found.is_empty() {
        out(found.trim_end_matches('\n'));
    }
    let missing = patterns.iter().filter(|pattern| !status.iter().any(|package| matches(pattern, package)));
    let missing: Vec<String> =
        missing.map(|pattern| format!("dpkg-query: no packages found matching {pattern}")).collect();
    if missing.is_empty() { Ok(()) } else { Err(exit(1, missing.join("\n"))) }
}

pub(super) fn deb(call: &Call) -> Result<()> {
    let ["--extract" | "-x", archive, folder] = call.arguments()[..] else {
        return Err(exit(2, "dpkg-deb: error: need an action option"));
    };
    unpack_into(archive, Utf8Path::new(folder))
}

/// Writes the files of a package into a folder.
pub(super) fn unpack_into(archive: &str, folder: &Utf8Path) -> Result<()> {
    let (package, version) = of_file(archive).ok_or_else(|| {
        exit(2, format_args!("dpkg-deb: error: '{archive}' is not a Debian format archive"))
    })?;
    fs::create_dir_all(folder.join("usr/bin"))?;
    fs::create_dir_all(folder.join("usr/lib/standin"))?;
    fs::write(folder.join("usr/lib/standin").join(&package), version)?;
    Ok(std::os::unix::fs::symlink(std::env::current_exe()?, folder.join("usr/bin").join(package))?)
}
