//! This crate has no code. Its manifest lists every library of the workspace, with every feature
//! that some crate needs.
//!
//! cargo chooses the features of a library from the packages that it is asked to build. So
//! `cargo test -p A`, `cargo test -p B` and `cargo test --workspace` would each build tokio, and all
//! that depends on it, anew. With this crate among their dev-dependencies, they share one build.
//! The packages for users are built without it.
