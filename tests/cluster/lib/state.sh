# shellcheck shell=bash
# Records the files of all nodes and the objects of the cluster, so that a scenario can show what an
# upgrade or a rollback has changed.

# A pattern that matches the start of certain lines in the output of `state`: the lines for the
# files and objects that kubeadm changes in an upgrade.
KUBEADMS='[a-z0-9]+ /etc/kubernetes/(manifests/(etcd|kube-[a-z-]+)\.yaml|[a-z-]+\.conf) |'
KUBEADMS+='[a-z0-9]+ /etc/kubernetes/pki/(apiserver[a-z-]*|front-proxy-client|etcd/(server|peer|healthcheck-client))\.(crt|key) |'
KUBEADMS+='[a-z0-9]+ /var/lib/kubelet/|'
KUBEADMS+='(ConfigMap kube-system/(kubeadm-config|kubelet-config|kube-proxy)|Deployment kube-system/coredns|DaemonSet kube-system/kube-proxy) '

# state: prints the digest of each file and the content of each Kubernetes object, one per line.
# Leaves out backups, caches, and files that change constantly.
state() {
  local node
  {
    for node in $(nodes); do
      # shellcheck disable=SC2016 # the shell on the node expands this
      on "$node" bash -euo pipefail -c '{
          find /etc /home /opt /root /usr/local \( -path /etc/kubernetes/tmp -o -path /root/.kube \) -prune -o -type f -print0
          find /var/lib/kubelet -maxdepth 1 \( -name "*.yaml" -o -name "*.env" \) -print0
        } | xargs -0 sha256sum' | sed -E "s|^([0-9a-f]+)  (.*)|$node \2 \1|"
    done
    # Two things are left out. One is the ConfigMap extension-apiserver-authentication, because API
    # servers add fields to it. The other is the ServiceAccounts in kube-system, because the
    # controller-manager creates one for each of its controllers.
    kubectl_ get nodes,configmaps,serviceaccounts,services,deployments,daemonsets,poddisruptionbudgets --all-namespaces -o json |
      jq --raw-output '.items[] | select(.metadata.name != "extension-apiserver-authentication")
        | select((.kind == "ServiceAccount" and .metadata.namespace == "kube-system") | not)
        | del(.status, .metadata.managedFields, .metadata.resourceVersion, .metadata.generation,
            .metadata.annotations["deployment.kubernetes.io/revision"],
            .metadata.annotations["deprecated.daemonset.template.generation"])
        | "\(.kind) \(.metadata.namespace // "")/\(.metadata.name) \(tojson)"'
  } | LC_ALL=C sort
}

# state_differs BEFORE AFTER [PATTERN]: prints the lines that differ between two records. Ignores
# lines that begin with the pattern.
state_differs() {
  local ignored=${3:-nothing} before after
  before=$(grep -Ev "^($ignored)" "$1")
  after=$(grep -Ev "^($ignored)" "$2")
  { diff <(echo "$before") <(echo "$after") || (($? == 1)); } | sed -n '/^[<>]/p' | cut -c-300
}
