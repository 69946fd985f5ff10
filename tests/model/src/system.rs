//! Simulates what lies beneath Kubernetes: the runtime's package, updates and served certificates.

use async_trait::async_trait;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{Build, HostResult, Lines, Packages, REBOOT_REQUIRED, SystemPackages, Tls};
use liftlock_proto::maintenance::release_numbers;

use super::children::Op;
use super::machine::Machine;
use super::runtime_service::{NEW_RUNTIME, Runtime};

use super::node::{NodeTwin, refusal};

#[async_trait]
impl SystemPackages for NodeTwin {
    async fn first_installed(&self, names: &[&str]) -> HostResult<Option<Build>> {
        let Runtime { name, installed, .. } = self.machine(|machine| machine.runtime.clone())?;
        Ok(names.contains(&name).then(|| Build { name: name.to_owned(), version: installed, held: false }))
    }

    async fn newer_than(&self, build: &Build) -> HostResult<Vec<Build>> {
        let is_newer = release_numbers(NEW_RUNTIME) > release_numbers(&build.version);
        Ok(is_newer.then(|| Build { version: NEW_RUNTIME.to_owned(), ..build.clone() }).into_iter().collect())
    }

    async fn fetch(&self, _: &Build, _: &dyn Lines) -> HostResult<()> {
        Ok(())
    }

    async fn keep(&self, _: &Build, _: &dyn Lines) -> HostResult<()> {
        Ok(())
    }

    async fn install_build(&self, _: &Permit, build: &Build, lines: &dyn Lines) -> HostResult<()> {
        self.apt("install", vec![Op::InstallRuntime(build.version.clone())], lines).await
    }

    async fn update(&self, _: &Permit, _: &[&str], lines: &dyn Lines) -> HostResult<()> {
        self.apt("upgrade", vec![Op::UpdateSystem], lines).await
    }

    async fn repair(&self, permit: &Permit, lines: &dyn Lines) -> HostResult<()> {
        Packages::repair(self, permit, lines).await
    }

    async fn unbootable(&self) -> HostResult<Vec<String>> {
        self.machine(|machine| machine.is_unbootable.then(|| "linux-image".to_owned()).into_iter().collect())
    }

    async fn needs_reboot(&self) -> HostResult<bool> {
        self.machine(|machine| machine.disk.exists(REBOOT_REQUIRED.into()))
    }
}

#[async_trait]
impl Tls for NodeTwin {
    fn is_pair(&self, certificate: &[u8], key: &[u8]) -> bool {
        Machine::key_of(&String::from_utf8_lossy(certificate)).as_bytes() == key
    }

    async fn presents(&self, url: &str, pem: &[u8]) -> HostResult<bool> {
        let component = if url.ends_with(":2379") { "etcd" } else { "kube-apiserver" };
        let served = self
            .machine(|machine| machine.containers.get(component).map(|server| server.certificate == pem))?;
        served.ok_or_else(|| refusal("cannot read a server's certificate", url, "connection refused", true))
    }
}
