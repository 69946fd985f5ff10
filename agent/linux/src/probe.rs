//! Implements [`Probe`] with the container runtime, the Kubernetes API and the kernel.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use liftlock_agent_host::HostResult;
use liftlock_agent_host::probe::{KernelState, Probe, Request, Surroundings};

use crate::kube::RealKube;
use crate::runtime::RealRuntime;
use crate::system::{kernel_state, pod_network};

pub(crate) struct RealProbe {
    pub(crate) kube: Arc<RealKube>,
    pub(crate) runtime: Arc<RealRuntime>,
}

#[async_trait]
impl Probe for RealProbe {
    async fn surroundings(&self) -> HostResult<Surroundings> {
        self.kube.surroundings().await
    }

    async fn process_of(&self, pod: &str) -> HostResult<Option<u64>> {
        self.runtime.process_of(pod).await
    }

    async fn reach(&self, process: u64, request: &Request, limit: Duration) -> Result<(), String> {
        pod_network::send(process, request.clone(), limit).await.map_err(|error| error.to_string())
    }

    async fn pulled_images(&self) -> HostResult<Vec<String>> {
        self.runtime.pulled_images().await
    }

    async fn kernel(&self) -> KernelState {
        tokio::task::spawn_blocking(|| kernel_state::read("/".into())).await.unwrap_or_default()
    }
}
