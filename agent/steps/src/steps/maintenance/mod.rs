//! The steps of `liftlock maintain`.

pub(crate) mod reboot;
pub(crate) mod renew_certificates;
pub(crate) mod update_system;
pub(crate) mod upgrade_runtime;
