//! The gRPC messages between the coordinator, agents and operators (`liftlock.v1`), and the types
//! that `liftlock` and `liftlock-agent` share. These types cover versions, names, fencing tokens,
//! steps and the exact commands of each step. The two programs also share their
//! metrics format and their metrics server.
//!
//! This crate also has the parts of etcd's API and of the container runtime interface (CRI) that
//! Liftlock uses.

pub mod address;
pub mod argv;
pub mod blocked;
pub mod causes;
pub mod changes;
mod check;
pub mod checksums;
mod codec;
pub mod control_planes;
pub mod convert;
pub mod crypto;
pub mod etcd_release;
mod flat_policy;
pub mod frozen;
pub mod image;
pub mod installed;
pub mod kube_proxy;
pub mod last_error;
pub mod left_running;
pub mod limits;
pub mod lists;
pub mod machine;
pub mod maintenance;
pub mod message;
pub mod metrics;
pub mod name;
pub mod named;
pub mod node_hooks;
pub mod not_raised;
mod object_query;
mod options;
pub mod packages;
pub mod plan;
pub mod printable;
pub mod rehearsal;
pub mod retention;
pub mod secrets;
pub mod step;
pub mod strategy;
pub mod text_file;
pub mod unknown_question;
pub mod version;
pub mod workers;
pub mod workload;

/// The version of this build. When `deploy/package` builds a package, it sets this constant to the
/// package's version.
pub const VERSION: &str = match option_env!("LIFTLOCK_VERSION") {
    Some(version) => version,
    None => env!("CARGO_PKG_VERSION"),
};

#[allow(missing_docs, clippy::large_enum_variant, clippy::pedantic, unreachable_pub)]
/// Generated from `liftlock/v1/*.proto`. The documentation is in those files.
pub mod v1 {
    tonic::include_proto!("liftlock.v1");

    /// The descriptors of `liftlock.v1`, for gRPC reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/liftlock.v1.bin"));

    /// An invitation contains the secrets that a machine needs to join the cluster. So the `Debug`
    /// output shows only the address of the API server.
    impl std::fmt::Debug for Invitation {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("Invitation").field("api_server", &self.api_server).finish_non_exhaustive()
        }
    }

    /// `OpenSession` contains the agent's private key. So the `Debug` output shows only the address
    /// of the coordinator.
    impl std::fmt::Debug for OpenSession {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("OpenSession").field("coordinator", &self.coordinator).finish_non_exhaustive()
        }
    }
}

#[allow(missing_docs, clippy::pedantic, unreachable_pub)]
/// Generated from `etcd/rpc.proto`.
pub mod etcd {
    tonic::include_proto!("etcdserverpb");
}

#[allow(missing_docs, clippy::pedantic, unreachable_pub)]
/// Generated from `etcd/store.proto`.
pub mod etcd_store {
    tonic::include_proto!("store/etcdserverpb");
}

/// Generated from `cri/runtime.proto`.
#[allow(missing_docs, clippy::pedantic, unreachable_pub)]
pub mod cri {
    /// CRI v1, for Kubernetes 1.23 and later.
    pub mod v1 {
        tonic::include_proto!("runtime.v1");
    }
    /// CRI v1alpha2, for runtimes that do not support v1, such as containerd before 1.6.
    pub mod v1alpha2 {
        tonic::include_proto!("runtime.v1alpha2");
    }
}
