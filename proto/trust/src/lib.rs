//! How the coordinator, agents and operators come to trust each other: signed plans, enrolment with
//! a join token, and the encryption of secrets that leave a machine.

pub mod approval;
pub mod encryption;
pub mod enrollment;
pub mod join_token;
pub mod pinned;
pub mod ssh;
