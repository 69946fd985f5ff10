//! Packages, images, and the disk space for them.

pub(crate) mod images;
pub(crate) mod packages;
pub(crate) mod runtime_package;
pub mod signed_packages;
pub(crate) mod space;
