//! How etcd is set up on this node.

pub mod description;
pub mod downgrade;
pub mod etcdctl;
pub mod external;
pub mod manifest;
