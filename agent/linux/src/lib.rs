//! Implements the traits of `liftlock-agent-host` for a real Linux machine. [`real_host::host`]
//! puts the parts together.
//!
//! | module | job |
//! |---|---|
//! | `system` | files, commands, systemd units and the clock |
//! | `kube`, `etcd`, `runtime` | the clients for the API server, etcd and the container runtime |
//! | `detour_process`, `half_open` | the process that passes API clients to other control planes |
//! | `sandbox` | the sealed unit in which an upgrade is rehearsed |
//! | `probe` | tries the network from inside a pod |
//! | `packages` | apt, dnf, zypper, and plain executables |

pub mod detour_process;
mod disk;
pub mod etcd;
mod half_open;
pub mod packages;
mod probe;
pub mod real_host;
pub mod runtime;
pub mod sandbox;
pub mod system;
#[cfg(test)]
mod testing;
mod tls;

pub use disk::LocalDisk;
pub use liftlock_kube as kube;
