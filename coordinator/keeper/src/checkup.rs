//! Checks the coordinator's own machine for `liftlock doctor`. Changes nothing.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use liftlock_identity::authority::now_s;
use liftlock_identity::clock::Clock;
use liftlock_identity::files::{self, FileError};
use liftlock_identity::rotation;
use liftlock_identity::subject::Peer;
use liftlock_proto::secrets::masked_config;
use liftlock_proto::v1::{self, Check, CheckResult};
use liftlock_store::etcd::EtcdStore;

use super::Keeper;

const MIB: u64 = 1 << 20;

/// If fewer bytes than this are free on the disk, the coordinator may soon be unable to store
/// changes.
const FULL: u64 = 64 * MIB;

/// If fewer bytes than this are free on the disk, `liftlock doctor` shows a warning.
const NEARLY_FULL: u64 = 512 * MIB;

/// A certificate needs attention if it expires within this time: 60 days, in seconds.
const SOON_S: i64 = 60 * 24 * 3600;

/// The paths of the coordinator's own files.
#[derive(Debug, Clone)]
pub struct Installation {
    /// The folder with the store and the certificates.
    pub state_dir: PathBuf,
    /// The configuration file, which may not exist.
    pub config: PathBuf,
    /// The store, if it is in an etcd that several coordinators share.
    pub etcd: Option<Arc<EtcdStore>>,
}

impl Keeper {
    /// Sets the files that [`Keeper::checkup`] checks.
    #[must_use]
    pub fn with_installation(self, installation: Installation) -> Self {
        Self { installation: Some(installation), ..self }
    }

    /// Checks the store, the disk, the certificates and the catalogue. Also reports problems with
    /// the watched `UpgradePlan`s.
    pub fn checkup(&self) -> v1::CheckCoordinatorResponse {
        let started_at_ms = self.clock.unix_ms();
        let mut checks = vec![self.check_store()];
        let (mut configuration, rotation) = (String::new(), self.rotation());
        if let Some(Installation { state_dir, config, etcd }) = &self.installation {
            let now_s = now_s(self.clock.as_ref());
            checks.extend(etcd.iter().flat_map(|store| [check_leader(store), check_etcd(store)]));
            checks.push(check_disk(state_dir));
            checks.push(check_server_certificate(&state_dir.join("server/cert.pem"), now_s));
            let ca = check_ca(&state_dir.join("ca"), rotation.as_ref(), self.clock.as_ref());
            checks.push(ca.unwrap_or_else(|error| Check::failed("ca", error.to_string(), "")));
            checks.extend(check_secrecy("configuration", config, "may contain secret URLs"));
            let credentials = etcd
                .iter()
                .flat_map(|_| ["etcd/secret", "etcd/key.pem"])
                .map(|name| config.with_file_name(name));
            checks.extend(
                credentials.filter_map(|file| check_secrecy("store-etcd", &file, "protects the CA in etcd")),
            );
            configuration = describe(config);
        }
        checks.push(match self.catalogue() {
            Ok(_) if self.catalogue.is_none() => {
                Check::passed("catalogue", "no version catalogue is configured")
            }
            Ok(_) => Check::passed("catalogue", "the version catalogue can be read"),
            Err(unread) => Check::failed("catalogue", unread.to_string(), ""),
        });
        checks.extend(self.check_plans());
        checks.extend(self.check_signing());
        let version = liftlock_proto::VERSION.to_owned();
        let ended_at_ms = self.clock.unix_ms();
        let checkup = v1::Checkup { version, started_at_ms, ended_at_ms, checks };
        v1::CheckCoordinatorResponse { checkup: Some(checkup), configuration, rotation }
    }

    fn check_store(&self) -> Check {
        match self.failure() {
            None => Check::passed("store", "the coordinator can store changes"),
            Some(why) => Check::failed(
                "store",
                format!("the coordinator can no longer store changes. Cause: {why}"),
                "fix the cause. The coordinator then continues by itself",
            ),
        }
    }

    /// Warns if a connected agent accepts unsigned plans. Returns `None` if no agent is connected.
    fn check_signing(&self) -> Option<Check> {
        const NAME: &str = "signed-plans";
        let state = self.lock();
        let unsigned = state.accept_unsigned_plans();
        if unsigned.is_empty() {
            return (!state.sessions.all().is_empty())
                .then(|| Check::passed(NAME, "every connected agent requires signed plans"));
        }
        Some(Check::warning(
            NAME,
            format!(
                "unsigned plans are accepted on {}, so whoever controls the coordinator controls the cluster",
                first_few(&unsigned)
            ),
            "on each listed node, add the operators' keys under [signing] in /etc/liftlock/agent.toml (see \
             docs/guides/signing.md)",
        ))
    }

    /// Returns a warning for each problem with an `UpgradePlan` that the coordinator watches.
    fn check_plans(&self) -> Vec<Check> {
        let problems = self.lock().plans.clone();
        if problems.is_empty() {
            return vec![Check::passed("plans", "there is no problem with any UpgradePlan")];
        }
        problems.into_iter().map(|why| Check::warning("plans", why, "")).collect()
    }
}

fn check_leader(store: &EtcdStore) -> Check {
    const NAME: &str = "leader";
    match store.leader().coordinators().as_slice() {
        [] => Check::failed(NAME, "this coordinator has just lost the lead", "run `liftlock doctor` again"),
        [leader] => Check::warning(
            NAME,
            format!("{leader} leads, but no coordinator stands by"),
            "run `systemctl start liftlock` on another coordinator's machine",
        ),
        [leader, others @ ..] => {
            Check::passed(NAME, format!("{leader} leads; standing by: {}", first_few(others)))
        }
    }
}

fn check_etcd(store: &EtcdStore) -> Check {
    const NAME: &str = "store-etcd";
    if !store.serves_kubernetes() {
        return Check::passed(NAME, "no Kubernetes cluster was found in the coordinators' etcd");
    }
    Check::warning(
        NAME,
        "the coordinators' etcd also stores a Kubernetes cluster. If an upgrade breaks that etcd, no \
         coordinator can roll it back",
        "move the coordinators to an etcd of their own (see docs/guides/high-availability.md)",
    )
}

fn check_disk(state_dir: &Path) -> Check {
    const NAME: &str = "disk";
    let free = match files::free_bytes(state_dir) {
        Ok(free) => free,
        Err(error) => return Check::failed(NAME, error.to_string(), ""),
    };
    let finding =
        format!("{} MiB are free for the coordinator's database in {}", free / MIB, state_dir.display());
    let fix = format!("free some space on the file system of {}", state_dir.display());
    match free {
        ..FULL => Check::failed(NAME, format!("only {finding}"), fix),
        FULL..NEARLY_FULL => Check::warning(NAME, format!("only {finding}"), fix),
        NEARLY_FULL.. => Check::passed(NAME, finding),
    }
}

fn check_server_certificate(path: &Path, now_s: i64) -> Check {
    let fix = "to renew the certificate, run `systemctl restart liftlock` on the coordinator's machine";
    check_certificate("certificate", "the coordinator's certificate", path, now_s, fix)
}

/// Checks the CA in `folder`. If a CA rotation was in progress when the coordinator started, the
/// argument `running` describes that rotation.
fn check_ca(folder: &Path, running: Option<&v1::CaRotation>, clock: &dyn Clock) -> Result<Check, FileError> {
    let restart = |finding: &str| {
        Check::warning("ca", finding, "run `systemctl restart liftlock` on the coordinator's machine")
    };
    if rotation::is_finished(folder)? {
        return Ok(restart("`liftlock ca finish` has run, but the coordinator still trusts the old CA"));
    }
    if let Some(running) = running {
        return Ok(check_rotation(running));
    }
    let fix = "replace the CA with `liftlock ca rotate` on the coordinator's machine";
    let current = check_certificate("ca", "the coordinator's CA", &folder.join("ca.pem"), now_s(clock), fix);
    if current.result() == CheckResult::Failed || rotation::next_ca(folder)?.is_none() {
        return Ok(current);
    }
    Ok(if rotation::intact_next_ca(folder, clock)?.is_some() {
        restart("`liftlock ca rotate` has run, but the coordinator does not use the new CA yet")
    } else {
        let next = rotation::next_folder(folder);
        let fix = format!("remove {}, and run `liftlock ca rotate` again", next.display());
        Check::failed(
            "ca",
            "the new CA that `liftlock ca rotate` created is damaged, so the coordinator cannot restart",
            fix,
        )
    })
}

fn check_rotation(rotation: &v1::CaRotation) -> Check {
    if rotation.behind.is_empty() {
        let fix = "run `liftlock ca finish` on the coordinator's machine";
        return Check::warning(
            "ca",
            "the CA is being rotated, and every client already has a certificate from the new CA",
            fix,
        );
    }
    Check::warning(
        "ca",
        format!(
            "the CA is being rotated, and these agents and users still need the old CA: {}",
            first_few(&rotation.behind)
        ),
        "wait until these agents have connected and these users have logged in with new tokens. Then run \
         `liftlock ca finish`",
    )
}

/// Warns if every user of the coordinator's machine can read this file. `why` says why that matters.
fn check_secrecy(name: &str, file: &Path, why: &str) -> Option<Check> {
    let is_public = files::metadata(file).ok()??.permissions().mode() & 0o004 != 0;
    let path = file.display();
    is_public.then(|| {
        Check::warning(
            name,
            format!("every user of the coordinator's machine can read {path}, which {why}"),
            format!("run `chgrp liftlock {path}` and `chmod 0640 {path}`"),
        )
    })
}

/// Lists the first few names and says how many were left out, as in `… and 5 more`.
fn first_few(names: &[impl ToString]) -> String {
    const SHOWN: usize = 8;
    let shown: Vec<String> = names.iter().take(SHOWN).map(ToString::to_string).collect();
    match names.len().saturating_sub(SHOWN) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn check_certificate(name: &str, what: &str, path: &Path, now_s: i64, fix: &str) -> Check {
    let pem = match files::read(path) {
        Ok(pem) => pem.unwrap_or_default(),
        Err(error) => return Check::failed(name, error.to_string(), ""),
    };
    let Ok(Peer { not_after_s, .. }) = Peer::of_pem(&pem) else {
        return Check::failed(name, format!("{} has no valid certificate", path.display()), fix);
    };
    let end = Timestamp::from_second(not_after_s).unwrap_or_default().strftime("%Y-%m-%d");
    if not_after_s <= now_s {
        Check::failed(name, format!("{what} expired on {end}"), fix)
    } else if not_after_s - now_s < SOON_S {
        Check::warning(name, format!("{what} expires on {end}"), fix)
    } else {
        Check::passed(name, format!("{what} is valid until {end}"))
    }
}

/// Returns the configuration file as JSON, without its secrets. If the file cannot be read, returns
/// the error message.
fn describe(config: &Path) -> String {
    match files::read(config) {
        Ok(text) => masked_config(&config.display().to_string(), text.as_deref()),
        Err(error) => format!("{error}\n"),
    }
}

#[cfg(test)]
mod tests {
    use liftlock_identity::authority::Authority;
    use liftlock_identity::clock::SystemClock;

    use super::*;

    #[test]
    fn doctor_warns_if_the_server_certificate_expires_soon() {
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::open(&folder.path().join("ca"), &SystemClock).unwrap();
        authority.server(&folder.path().join("server"), &["localhost".to_owned()], &SystemClock).unwrap();
        let now_s = now_s(&SystemClock);
        let server = folder.path().join("server/cert.pem");
        let year_s = 365 * 24 * 3600;
        for (now_s, result) in [
            (now_s, CheckResult::Passed),
            (now_s + 5 * year_s - SOON_S / 2, CheckResult::Warning),
            (now_s + 5 * year_s + 1, CheckResult::Failed),
        ] {
            let check = check_server_certificate(&server, now_s);
            assert_eq!(check.result(), result, "{}", check.finding);
            assert_eq!(check.fix.contains("`systemctl restart liftlock`"), result != CheckResult::Passed);
        }
    }

    #[test]
    fn liftlock_doctor_does_not_suggest_restarting_if_a_ca_certificate_is_damaged() {
        for (damaged, result) in [
            ("unrelated", CheckResult::Warning),
            ("ca.pem", CheckResult::Failed),
            ("next/ca.pem", CheckResult::Failed),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let check = || check_ca(folder.path(), None, &SystemClock).unwrap();
            assert_eq!(check().result(), CheckResult::Failed, "there is no CA yet");
            Authority::open(folder.path(), &SystemClock).unwrap();
            assert_eq!(check().result(), CheckResult::Passed);
            rotation::start(folder.path(), &SystemClock).unwrap();
            files::write(&folder.path().join(damaged), "no certificate").unwrap();
            assert_eq!(check().result(), result, "{damaged}");
            let fix = check().fix;
            assert_eq!(fix.contains("systemctl restart"), damaged == "unrelated", "{damaged}: {fix}");
            assert_eq!(fix.contains("remove"), damaged == "next/ca.pem", "{damaged}: {fix}");
        }
    }
}
