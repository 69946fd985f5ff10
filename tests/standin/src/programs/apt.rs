//! `apt-get`, `apt-cache` and `apt-mark`.

use std::fs::{self, File, TryLockError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Error, Result};

use super::replace_system::end_agent;
use super::repositories::of_file;
use super::{Call, apt_sources, err, exit, out};
use crate::fault::Point;
use crate::node::NodeTree;
use crate::packages::{Dpkg, Package, Repository, WITHOUT_SHA512, archive_name, sha256, sha512};

/// The URL that the stand-in apt prints for its repository, which is really a folder.
const REPOSITORY: &str = "http://packages.example";

/// The name of the agent's package. Its installation script restarts the agent.
const AGENT: &str = "liftlock-agent";

/// The installation script of the package [`AGENT`] restarts the agent. This is how long the script
/// waits for the new agent process.
const RESTART: Duration = Duration::from_secs(10);

/// apt-get's exit status after an error.
const FAILED: u8 = 100;

fn failed(message: &str) -> Error {
    exit(FAILED, format_args!("E: {message}"))
}

pub(super) fn get(call: &Call) -> Result<()> {
    let operands = operands(call);
    match operands.split_first() {
        Some((&"update", _)) => update(call),
        // The repository has only packages that an update of the system leaves out.
        Some((&"upgrade", [])) => lock(call).map(|_lock| out("0 upgraded, 0 newly installed, 0 to remove")),
        Some((&"install", packages)) => install(call, packages),
        Some((&"download", packages)) if call.has(&["--print-uris"]) => print_uris(call, packages),
        Some((&"download", packages)) => save(call, packages),
        _ => Err(failed(&format!("Invalid operation {}", operands.first().unwrap_or(&"")))),
    }
}

/// Returns the positional arguments. Skips options and the value of `-o`, as in `-o X=Y`.
fn operands(call: &Call) -> Vec<&str> {
    let mut operands = Vec::new();
    let mut arguments = call.arguments.iter();
    while let Some(argument) = arguments.next() {
        if argument == "-o" || argument == "--option" {
            arguments.next();
        } else if !argument.starts_with('-') {
            operands.push(argument.as_str());
        }
    }
    operands
}

fn update(call: &Call) -> Result<()> {
    let _lock = lock_folder(call, "/var/lib/apt/lists")?;
    let answered = apt_sources::update(call, REPOSITORY)?;
    out("Reading package lists...");
    if answered { Ok(()) } else { Err(exit(FAILED, "")) }
}

/// Takes dpkg's lock in the same way as apt. Waits for the lock for up to `DPkg::Lock::Timeout`
/// seconds, and prints a message once a second while it waits.
fn lock(call: &Call) -> Result<File> {
    let path = call.node.at("/var/lib/dpkg/lock-frontend");
    let file = File::options().create(true).append(true).open(&path)?;
    let patience = call
        .arguments
        .iter()
        .find_map(|argument| argument.split_once("DPkg::Lock::Timeout="))
        .and_then(|(_, seconds)| seconds.parse().ok());
    let end = patience.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let held = "Could not get lock /var/lib/dpkg/lock-frontend. It is held by process 1 (another)";
    for tries in 0.. {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => return Err(error.into()),
            Err(TryLockError::WouldBlock) => {}
        }
        if end.is_none_or(|end| Instant::now() >= end) {
            break;
        }
        if tries % 100 == 0 {
            out(format_args!("Waiting for cache lock: {held}..."));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    if end.is_none() {
        err(format_args!("E: {held}"));
    }
    Err(failed(
        "Unable to acquire the dpkg frontend lock (/var/lib/dpkg/lock-frontend), is another process using it?",
    ))
}

/// Locks `folder`, which holds either apt's package lists or its downloaded packages. Fails at once
/// if the folder is already locked. The real apt behaves the same way: no option makes it wait for
/// these two locks.
fn lock_folder(call: &Call, folder: &str) -> Result<File> {
    let path = call.node.at(folder).join("lock");
    let file = File::options().create(true).append(true).open(&path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(error)) => Err(error.into()),
        Err(TryLockError::WouldBlock) => Err(failed(&format!(
            "Could not get lock {folder}/lock. It is held by process 1 (another)\nE: Unable to lock directory {folder}/"
        ))),
    }
}

/// Resolves each of apt's arguments to a package name and an exact version. An argument is a
/// package file, a name, or `name=pattern`.
fn selected(call: &Call, packages: &[&str]) -> Result<Vec<(String, String)>> {
    let lists = apt_sources::known(call)?;
    let select = |package: &&str| {
        if let Some(named) = package.starts_with('/').then(|| of_file(package)).flatten() {
            return Ok(named);
        }
        let (name, pattern) = package.split_once('=').unwrap_or((package, "*"));
        if lists.of(name).next().is_none() {
            return Err(failed(&format!("Unable to locate package {name}")));
        }
        let version = lists.select(name, pattern).ok_or_else(|| {
            out(format_args!("Package {name} is not available, but is referred to by another package."));
            out("This may mean that the package is missing, has been obsoleted, or");
            out("is only available from another source\n");
            failed(&format!("Version '{pattern}' for '{name}' was not found"))
        })?;
        Ok((name.to_owned(), version.to_owned()))
    };
    packages.iter().map(select).collect()
}

fn install(call: &Call, packages: &[&str]) -> Result<()> {
    let _lock = lock(call)?;
    let mut dpkg = Dpkg::read(&call.node)?;
    if dpkg.iter().any(|package| !package.configured) {
        return Err(failed(
            "dpkg was interrupted, you must manually run 'dpkg --configure -a' to correct the problem. ",
        ));
    }
    for line in ["Reading package lists...", "Building dependency tree...", "Reading state information..."] {
        out(line);
    }
    let mut changed: Vec<(Package, String)> = selected(call, packages)?
        .into_iter()
        .filter_map(|(name, version)| dpkg.get(&name).map(|package| (package.clone(), version)))
        .filter(|(package, version)| package.version != *version)
        .collect();
    changed.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    let names = |held: bool| -> Vec<&str> {
        changed
            .iter()
            .filter(|(package, _)| !held || package.held)
            .map(|(package, _)| package.name.as_str())
            .collect()
    };
    if !names(true).is_empty() {
        out("The following held packages will be changed:");
        out(format_args!("  {}", names(true).join(" ")));
    }
    if !changed.is_empty() {
        out("The following packages will be upgraded:");
        out(format_args!("  {}", names(false).join(" ")));
    }
    let lists = apt_sources::known(call)?;
    let behind =
        |package: &&Package| lists.of(&package.name).next().is_some_and(|newest| newest != package.version);
    let left = dpkg.iter().filter(behind).count().saturating_sub(changed.len());
    out(format_args!("{} upgraded, 0 newly installed, 0 to remove and {left} not upgraded.", changed.len()));
    if !names(true).is_empty() && !call.has(&["--allow-change-held-packages"]) {
        return Err(failed(
            "Held packages were changed and -y was used without --allow-change-held-packages.",
        ));
    }
    if !packages.iter().all(|package| package.starts_with('/')) {
        let _lock = lock_folder(call, "/var/cache/apt/archives")?;
        download(call, &changed)?;
    }
    if call.has(&["--download-only", "-d"]) {
        out("Download complete and in download only mode");
        return Ok(());
    }
    let stage = call.node.facts()?.delays.stage;
    for (package, version) in &changed {
        out(format_args!("Preparing to unpack ..././{} ...", archive_name(&package.name, version)));
        out(format_args!("Unpacking {} ({version}) over ({}) ...", package.name, package.version));
        call.node.unpack(&package.name, version)?;
        // When apt installs a package with an explicit version, it removes the hold on that
        // package.
        dpkg.set(Package { configured: false, ..Package::installed(&package.name, version) });
        dpkg.write(&call.node)?;
        call.point(&Point::AptUnpacked(package.name.clone()), FAILED)?;
        std::thread::sleep(stage);
    }
    for (package, version) in &changed {
        out(format_args!("Setting up {} ({version}) ...", package.name));
        if package.name == AGENT {
            restart_agent(&call.node)?;
        }
        dpkg.set(Package::installed(&package.name, version));
        dpkg.write(&call.node)?;
    }
    Ok(())
}

/// Ends the agent, and waits until the test has started a new one. On a real node,
/// `systemctl restart` does both.
fn restart_agent(node: &NodeTree) -> Result<()> {
    let earlier = fs::read_to_string(node.agent_pid())?;
    end_agent(node)?;
    let end = Instant::now() + RESTART;
    while fs::read_to_string(node.agent_pid())? == earlier && Instant::now() < end {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn download(call: &Call, changed: &[(Package, String)]) -> Result<()> {
    let repository = call.node.facts()?.repository;
    let archives = call.node.at("/var/cache/apt/archives");
    for (index, (package, version)) in changed.iter().enumerate() {
        let name = archive_name(&package.name, version);
        if !archives.join(&name).exists() {
            out(format_args!("Get:{} {REPOSITORY} ./ {} {version}", index + 1, package.name));
            call.point(&Point::PackageDownloading(package.name.clone()), FAILED)?;
            fs::copy(repository.join(&name), archives.join(&name))
                .with_context(|| format!("cannot fetch {name}"))?;
        }
    }
    Ok(())
}

/// Copies packages to the working directory, whether they are installed or not.
fn save(call: &Call, packages: &[&str]) -> Result<()> {
    let repository = call.node.facts()?.repository;
    for (name, version) in selected(call, packages)? {
        let archive = archive_name(&name, &version);
        out(format_args!("Get:1 {REPOSITORY} ./ {name} {version}"));
        fs::copy(repository.join(&archive), &archive)
            .map_err(|_| failed(&format!("Failed to fetch {REPOSITORY}/{archive}  404  Not Found")))?;
    }
    Ok(())
}

fn print_uris(call: &Call, packages: &[&str]) -> Result<()> {
    let repository = call.node.facts()?.repository;
    for (name, version) in selected(call, packages)? {
        let archive = archive_name(&name, &version);
        let content = fs::read(repository.join(&archive))?;
        // apt prints the strongest checksum that the repository provides.
        let checksum = if repository.join(WITHOUT_SHA512).exists() {
            format!("SHA256:{}", sha256(&content))
        } else {
            format!("SHA512:{}", sha512(&content))
        };
        out(format_args!("'{REPOSITORY}/{archive}' {archive} {} {checksum}", content.len()));
    }
    Ok(())
}

pub(super) fn cache(call: &Call) -> Result<()> {
    let lists = apt_sources::known(call)?;
    let operands = operands(call);
    match operands.split_first() {
        Some((&"madison", packages)) => {
            for package in packages {
                for version in lists.of(package) {
                    out(format_args!("{package:>10} | {version:>10} | {REPOSITORY} ./ Packages"));
                }
            }
            Ok(())
        }
        Some((&"policy", packages)) => {
            let dpkg = Dpkg::read(&call.node)?;
            for package in packages {
                policy(&dpkg, &lists, package);
            }
            Ok(())
        }
        _ => Err(failed("Invalid operation")),
    }
}

/// Prints the versions of a package, as `apt-cache policy` does. The first version is the candidate
/// for installation.
fn policy(dpkg: &Dpkg, lists: &Repository, name: &str) {
    let installed = dpkg.get(name).map(|package| package.version.as_str());
    let offered: Vec<&str> = lists.of(name).collect();
    let only_installed = installed.filter(|version| !offered.contains(version));
    let versions: Vec<&str> = offered.iter().copied().chain(only_installed).collect();
    out(format_args!("{name}:"));
    out(format_args!("  Installed: {}", installed.unwrap_or("(none)")));
    out(format_args!("  Candidate: {}", versions.first().unwrap_or(&"(none)")));
    out("  Version table:");
    for version in versions {
        let (is_installed, is_offered) = (installed == Some(version), offered.contains(&version));
        let mark = if is_installed { "***" } else { "   " };
        out(format_args!(" {mark} {version} {}", if is_offered { 500 } else { 100 }));
        if is_offered {
            out(format_args!("        500 {REPOSITORY} ./ Packages"));
        }
        if is_installed {
            out("        100 /var/lib/dpkg/status");
        }
    }
}

pub(super) fn mark(call: &Call) -> Result<()> {
    let mut dpkg = Dpkg::read(&call.node)?;
    let operands = operands(call);
    let (action, packages) = operands.split_first().ok_or_else(|| failed("No packages found"))?;
    if *action == "showhold" {
        for package in dpkg.iter().filter(|package| package.held) {
            if packages.is_empty() || packages.contains(&package.name.as_str()) {
                out(&package.name);
            }
        }
        return Ok(());
    }
    let hold = *action == "hold";
    for name in packages {
        let Some(package) = dpkg.get(name).cloned() else {
            return Err(failed(&format!("Unable to locate package {name}\nE: No packages found")));
        };
        out(match (hold, package.held) {
            (true, true) => format!("{name} was already set on hold."),
            (true, false) => format!("{name} set on hold."),
            (false, true) => format!("Canceled hold on {name}."),
            (false, false) => format!("{name} was already not on hold."),
        });
        dpkg.set(Package { held: hold, ..package });
    }
    dpkg.write(&call.node)
}
