//! Finds the name of this machine's Node. The Node's name can differ from the host name: it may be
//! the FQDN, for example. The flag `--hostname-override` can set the Node's name, and so can
//! `nodeRegistration.name` in kubeadm's configuration. The kubelet's certificate contains the name
//! that the cluster uses.

use liftlock_agent_host::Layout;
use liftlock_agent_host::disk::Disk;
use liftlock_agent_node::kubeconfig::{ClientCertificate, client_certificate};
use liftlock_proto::name::NodeName;
use x509_parser::pem::Pem;

/// The beginning of the common name in a kubelet's certificate.
const KUBELET: &str = "system:node:";

/// The name of this machine's Node, from its kubelet's certificate. `None` if the machine has not
/// joined or its certificate cannot be read.
pub fn of_kubelet(disk: &dyn Disk, layout: &Layout) -> Option<NodeName> {
    let kubeconfig = layout.kubelet_kubeconfig();
    let pem = match client_certificate(&disk.read(&kubeconfig).ok()??)? {
        ClientCertificate::Inside(pem) => pem,
        ClientCertificate::File(path) if path.is_absolute() => {
            disk.read(&layout.at(path.as_str())).ok()??
        }
        ClientCertificate::File(path) => disk.read(&kubeconfig.parent()?.join(path)).ok()??,
    };
    // The file may also contain the certificate's key.
    let certificate = Pem::iter_from_buffer(&pem).flatten().find(|pem| pem.label == "CERTIFICATE")?;
    let certificate = certificate.parse_x509().ok()?;
    let name = certificate.subject().iter_common_name().next()?.as_str().ok()?;
    name.strip_prefix(KUBELET)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use liftlock_model::memory_disk::MemoryDisk;
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn node_name_comes_from_the_kubelet_certificate() {
        let layout = Layout { root: "/".into(), state_dir: "/state".into() };
        let disk = MemoryDisk::default();
        assert_eq!(of_kubelet(&disk, &layout), None);
        let key = KeyPair::generate().unwrap();
        let mut certificate = CertificateParams::default();
        certificate.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        certificate.distinguished_name.push(DnType::CommonName, "system:node:cp1.example.com");
        let certificate = certificate.self_signed(&key).unwrap().pem();
        let current = "/var/lib/kubelet/pki/kubelet-client-current.pem";
        let kubeconfig = format!("users: [{{name: default-auth, user: {{client-certificate: {current}}}}}]");
        disk.put("/etc/kubernetes/kubelet.conf".into(), kubeconfig.as_bytes());
        assert_eq!(of_kubelet(&disk, &layout), None, "the certificate does not exist yet");
        disk.put(current.into(), format!("{}{certificate}", key.serialize_pem()).as_bytes());
        assert_eq!(of_kubelet(&disk, &layout).unwrap().as_str(), "cp1.example.com");
    }
}
