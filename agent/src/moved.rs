//! Code that was written against Liftlock 0.1 finds the agent's other crates under these names.

pub use liftlock_agent_engine as engine;
pub use liftlock_agent_linux::runtime;
pub use liftlock_agent_node::{
    addons, backup, certificates, cluster_ca, control_plane_folders, edits, file_trust, hook_commands,
    invitation, kubeadm_addons, kubeadm_config, kubeconfig, protect, redeploy, replaced_system, resources,
    signing, yaml,
};
pub use liftlock_agent_steps as steps;
pub use liftlock_trust::{approval, encryption, enrollment, join_token, pinned};

/// The agent's own files.
pub mod disk {
    pub use liftlock_agent_host::disk::*;
    pub use liftlock_agent_linux::LocalDisk;
    #[cfg(feature = "twin")]
    pub use liftlock_model::memory_disk as memory;
}

/// The client for etcd.
pub mod etcd {
    pub use liftlock_agent_linux::etcd::*;
    pub use liftlock_agent_node::etcd::description;
}

/// The traits for the machine.
pub mod host {
    pub use liftlock_agent_host::*;
    pub use liftlock_agent_linux::system as real;
}

/// The client for the Kubernetes API.
pub mod kube {
    pub use liftlock_agent_linux::kube::*;
    pub use liftlock_agent_node::static_pod;
}

/// The package managers.
pub mod packages {
    pub use liftlock_agent_linux::packages::*;
    pub use liftlock_agent_node::packages::minor;
}

/// The host of a real machine.
pub mod real_host {
    pub use liftlock_agent_host::API_TIMEOUT;
    pub use liftlock_agent_linux::real_host::*;
}

/// The simulated cluster.
#[cfg(feature = "twin")]
pub mod twin {
    pub use liftlock_model::{rules as model, *};
}
