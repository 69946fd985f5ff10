//! The steps that need no lease.

pub(crate) mod fetch_packages;
pub(crate) mod fetch_runtime;
pub(crate) mod measure_space;
pub(crate) mod pull_etcd_image;
pub(crate) mod pull_images;
pub(crate) mod refresh_packages;
