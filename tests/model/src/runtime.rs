//! Simulates the container runtime.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{
    ContainerRuntime, FailedStart, HostResult, ImageStore, RunningContainer, RuntimeEndpoint, RuntimeStatus,
};

use super::kubeadm::SECOND_RUNTIME;
use super::machine::Machine;
use super::node::{NodeTwin, refusal};
use super::runtime_service::Flaw;
use super::world::World;
use crate::rules::manifest::CRI_SOCKET;

/// The folder in which the container runtime stores images.
pub(super) const IMAGES: &str = "/var/lib/containerd";

/// The size of each image, in bytes.
const IMAGE: u64 = 32 << 20;

impl Machine {
    /// A layer that the runtime knows is not unpacked again, however damaged it is.
    pub(super) fn unpack_image(&mut self, image: &str) {
        if self.images.insert(image.to_owned()) {
            self.page_cache.images.insert(image.to_owned());
        }
    }
}

#[async_trait]
impl ContainerRuntime for NodeTwin {
    async fn endpoint(&self) -> HostResult<RuntimeEndpoint> {
        let is_one_of_several = self.machine(|machine| machine.disk.exists(SECOND_RUNTIME.into()))?;
        Ok(RuntimeEndpoint { url: CRI_SOCKET.to_owned(), is_one_of_several })
    }

    async fn status(&self) -> HostResult<RuntimeStatus> {
        let runtime = self.machine(|machine| machine.runtime.clone())?;
        if runtime.failure() == Some(Flaw::NoCri) {
            return Err(refusal("cannot read the status", CRI_SOCKET, "unknown service", false));
        }
        Ok(RuntimeStatus { name: runtime.name.to_owned(), version: runtime.running, unready: None })
    }

    async fn try_pod(&self, _: &Permit) -> HostResult<()> {
        match self.machine(|machine| machine.runtime.failure())? {
            Some(_) => Err(refusal("cannot start a pod", CRI_SOCKET, "the shim is not installed", false)),
            None => Ok(()),
        }
    }

    async fn running(&self) -> HostResult<Vec<RunningContainer>> {
        let (now, boot_ms) = self.world(|world| (world.now(), world.unix_ms_at(&self.name, Duration::ZERO)));
        // A container runtime reports Unix times, but the simulation stores monotonic times.
        let unix_ns = |at: Duration| (Duration::from_millis(boot_ms) + at).as_nanos();
        self.machine(|machine| {
            let running = |name: &String, uid: String, image: &String, created: Duration| RunningContainer {
                id: name.clone(),
                name: name.clone(),
                pod: format!("{name}-{}", machine.name),
                namespace: "kube-system".to_owned(),
                pod_uid: uid,
                images: vec![image.clone()],
                created_at_ns: i64::try_from(unix_ns(created)).unwrap_or(i64::MAX),
            };
            let lingering = machine.lingering.iter().filter(|(_, _, until)| *until > now);
            let lingering =
                lingering.map(|(name, image, _)| running(name, "ends".to_owned(), image, Duration::ZERO));
            let containers = machine.containers.iter();
            containers
                .map(|(name, container)| {
                    running(name, container.pod_uid(), &container.image, container.created)
                })
                .chain(lingering)
                .collect()
        })
    }

    async fn pods_with_sandboxes(&self) -> HostResult<BTreeSet<String>> {
        Ok(self.world(|world| {
            let bound = world.cluster.pods.values().filter(|pod| pod.node.as_deref() == Some(&self.name));
            bound.map(|pod| pod.state.uid.clone()).collect()
        }))
    }

    async fn stop(&self, _: &Permit, name: &str, _: Duration) -> HostResult<()> {
        let refused = || refusal(&format!("cannot stop {name}"), CRI_SOCKET, "it does not answer", true);
        let stop = |world: &mut World| world.end_container(&self.name, name);
        self.change(&format!("stop the container {name}"), refused, stop).await
    }

    async fn stop_all(&self, permit: &Permit, grace: Duration) -> HostResult<()> {
        let names: Vec<String> = self.machine(|machine| machine.containers.keys().cloned().collect())?;
        for name in names {
            self.stop(permit, &name, grace).await?;
        }
        self.machine(|machine| machine.lingering.clear())
    }

    async fn has_image(&self, image: &str) -> HostResult<bool> {
        self.machine(|machine| machine.images.contains(image))
    }

    async fn pull(&self, image: &str) -> HostResult<()> {
        let failure = || refusal(&format!("cannot pull {image}"), CRI_SOCKET, "not found", false);
        if self.machine(|machine| machine.unpullable.contains(image))? {
            return Err(failure());
        }
        self.change(&format!("pull {image}"), failure, |_| ()).await?;
        self.machine(|machine| machine.unpack_image(image))
    }

    async fn discard_images(&self, images: &[String], kept: &[String], _: u64) -> HostResult<()> {
        self.machine(|machine| {
            for set in [&mut machine.images, &mut machine.torn_images] {
                set.retain(|image| !images.contains(image) || kept.contains(image));
            }
        })
    }

    async fn failed_starts(&self) -> HostResult<Vec<FailedStart>> {
        let failed =
            |(component, error)| FailedStart { pod: format!("kube-system/{component}-{}", self.name), error };
        self.machine(|machine| machine.backing_off.clone().into_iter().map(failed).collect())
    }

    async fn image_store(&self) -> HostResult<ImageStore> {
        let sizes =
            self.machine(|machine| machine.images.iter().map(|image| (image.clone(), IMAGE)).collect())?;
        Ok(ImageStore { folder: Some(IMAGES.into()), sizes })
    }
}
