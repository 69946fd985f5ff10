//! A simulated node with a folder of packages, for tests.

use camino::Utf8Path;
use liftlock_agent_host::HostResult;
use liftlock_agent_node::backup::digest::FileDigest;
use liftlock_model::{Shape, Twin};
use liftlock_proto::version::KubernetesVersion;

pub(super) const FROM: KubernetesVersion = KubernetesVersion::new(1, 30, 4);
pub(super) const TO: KubernetesVersion = KubernetesVersion::new(1, 31, 2);
pub(super) const FOLDER: &str = "/srv/offline";

pub(super) fn twin() -> Twin {
    Twin::new(Shape { control_planes: 1, workers: 0, version: FROM, offered: TO })
}

/// Writes a file to the package folder, and returns its line for `SHA256SUMS`.
pub(super) fn put(twin: &Twin, name: &str, content: &str) -> String {
    put_at(twin, &format!("{FOLDER}/{name}"), content);
    format!("{}  {name}\n", sha256(content))
}

pub(super) fn put_at(twin: &Twin, path: &str, content: &str) {
    twin.world().change("cp1", |machine| machine.disk.put(path, content, 0o644)).unwrap();
}

pub(super) fn remove_list(twin: &Twin) {
    let list = format!("{FOLDER}/SHA256SUMS");
    assert!(twin.world().change("cp1", |machine| machine.disk.remove(list.as_str().into())).unwrap());
}

pub(super) fn content(twin: &Twin, path: impl AsRef<Utf8Path>) -> String {
    let world = twin.world();
    let content = world.machine("cp1").unwrap().disk.read(path.as_ref()).unwrap();
    String::from_utf8(content.to_vec()).unwrap()
}

pub(super) fn sha256(content: &str) -> String {
    FileDigest::of(content.as_bytes()).sha256
}

/// Runs `call` on the simulated node without injecting faults, and returns its result.
pub(super) fn run<T>(twin: &Twin, call: impl Future<Output = HostResult<T>>) -> HostResult<T> {
    twin.drive(call).done().unwrap()
}
