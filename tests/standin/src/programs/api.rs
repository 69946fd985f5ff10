//! The clients with which the stand-in kubeadm reads and changes the cluster. Each call blocks.

use std::time::Duration;

use anyhow::{Context as _, Result};
use http::{Method, Request, header};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use liftlock_proto::etcd::cluster_client::ClusterClient;
use liftlock_proto::etcd::{Member, MemberAddRequest, MemberListRequest, MemberRemoveRequest};
use serde_json::Value;
use tokio::runtime::Runtime;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::node::{NodeFacts, NodeTree};
use crate::pki::Authority;

/// Creates a Tokio runtime for a client. Also installs the TLS provider of the process.
fn runtime() -> Result<Runtime> {
    liftlock_proto::crypto::install();
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// A client of the API server.
pub(super) struct Api {
    client: Client,
    runtime: Runtime,
}

impl Api {
    /// Connects as an administrator if the node has admin.conf, and otherwise as its kubelet.
    pub(super) fn connect(node: &NodeTree) -> Result<Self> {
        let admin = node.at("/etc/kubernetes/admin.conf");
        let path = if admin.exists() { admin } else { node.at("/etc/kubernetes/kubelet.conf") };
        let config = Kubeconfig::read_from(&path)?;
        let runtime = runtime()?;
        let options = KubeConfigOptions::default();
        let mut config = runtime.block_on(Config::from_custom_kubeconfig(config, &options))?;
        config.connect_timeout = Some(Duration::from_secs(5));
        config.read_timeout = Some(Duration::from_secs(10));
        Self::new(runtime, config)
    }

    /// Connects with a bootstrap token. The caller has checked the API server's certificate.
    pub(super) fn with_token(server: &str, token: &str) -> Result<Self> {
        let mut config = Config::new(format!("https://{server}").parse()?);
        config.accept_invalid_certs = true;
        config.auth_info.token = Some(token.to_owned().into());
        Self::new(runtime()?, config)
    }

    fn new(runtime: Runtime, mut config: Config) -> Result<Self> {
        config.default_retry = false;
        let client = {
            let _entered = runtime.enter();
            Client::try_from(config)?
        };
        Ok(Self { client, runtime })
    }

    fn request(&self, method: Method, path: &str, body: Vec<u8>) -> kube::Result<Value> {
        let kind = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, kind);
        self.runtime.block_on(self.client.request(request.body(body).map_err(kube::Error::HttpError)?))
    }

    /// Reads an object or a list.
    pub(super) fn get(&self, path: &str) -> kube::Result<Value> {
        self.request(Method::GET, path, Vec::new())
    }

    /// Merges these fields into an object. If the object does not exist, creates it with these
    /// fields.
    pub(super) fn put(&self, path: &str, fields: &Value) -> Result<()> {
        let body = serde_json::to_vec(fields)?;
        match self.request(Method::PATCH, path, body.clone()) {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                let (collection, _) = path.rsplit_once('/').context("no path of an object")?;
                self.request(Method::POST, collection, body)?;
            }
            patched => _ = patched?,
        }
        Ok(())
    }
}

/// A client of the etcd on a control plane.
pub(super) struct Etcd {
    client: ClusterClient<Channel>,
    runtime: Runtime,
}

impl Etcd {
    /// Connects to etcd with a client certificate that is signed by etcd's CA.
    pub(super) fn connect(host: &str, node: &NodeTree) -> Result<Self> {
        let runtime = runtime()?;
        let authority = Authority::load(&node.authorities()?.join("etcd"), "ca")?;
        let identity = authority.issue("kube-etcd-healthcheck-client", "system:masters", &[])?;
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&authority.certificate))
            .identity(Identity::from_pem(identity.certificate, identity.key));
        let endpoint = Endpoint::from_shared(format!("https://{host}:2379"))?.tls_config(tls)?;
        let channel = runtime.block_on(endpoint.connect_timeout(Duration::from_secs(5)).connect())?;
        Ok(Self { client: ClusterClient::new(channel), runtime })
    }

    /// All members of etcd.
    pub(super) fn members(&mut self) -> Result<Vec<Member>> {
        let request = MemberListRequest { linearizable: true };
        Ok(self.runtime.block_on(self.client.member_list(request))?.into_inner().members)
    }

    /// Adds the node to etcd as a member, unless it is a member already.
    pub(super) fn add(&mut self, facts: &NodeFacts) -> Result<()> {
        if self.id_of(facts).is_err() {
            let added = MemberAddRequest { peer_urls: vec![peer_url(facts)], is_learner: false };
            self.runtime.block_on(self.client.member_add(added))?;
        }
        Ok(())
    }

    /// Removes a node's member from etcd.
    pub(super) fn remove(&mut self, facts: &NodeFacts) -> Result<()> {
        let id = self.id_of(facts)?;
        self.runtime.block_on(self.client.member_remove(MemberRemoveRequest { id }))?;
        Ok(())
    }

    fn id_of(&mut self, facts: &NodeFacts) -> Result<u64> {
        let own = peer_url(facts);
        let members = self.members()?;
        let member = members.iter().find(|member| member.peer_urls.contains(&own));
        Ok(member.context("member not found")?.id)
    }
}

fn peer_url(facts: &NodeFacts) -> String {
    format!("https://{}:2380", facts.address)
}
