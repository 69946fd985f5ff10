//! The agent runs as two processes, so that no root process reads from the coordinator's connection
//! or listens on a port.
//!
//! The network process ([`process`]) has no privileges and no files. It speaks TLS and HTTP, and
//! passes typed messages over a Unix socket. The root process connects to this socket ([`relay`]),
//! and checks these messages as strictly as if they came directly from the coordinator.
//! `network.proto` lists the messages.

mod frames;
pub mod process;
pub mod relay;
