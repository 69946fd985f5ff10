# shellcheck shell=bash disable=SC2034
ABOUT="the API server's client certificate for kubelets has expired: the plan is refused until kubeadm has renewed it"

before() {
  local pki=/etc/kubernetes/pki
  # Replaces apiserver-kubelet-client.crt with a certificate that expired yesterday. The key,
  # subject and usage stay the same. The API server's client certificate for etcd is left valid,
  # because a newer API server would stop answering if that certificate expired.
  on cp1 bash -euc '
    cd "$0"
    openssl x509 -x509toreq -in apiserver-kubelet-client.crt -signkey apiserver-kubelet-client.key |
      openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 1 -days -1 \
        -extfile <(echo extendedKeyUsage = clientAuth) -out expired.crt
    mv expired.crt apiserver-kubelet-client.crt' "$pki"
  refused certificate-expired
  # kubeadm 1.19 has another name for this command.
  on cp1 sh -c 'kubeadm certs renew apiserver-kubelet-client || kubeadm alpha certs renew apiserver-kubelet-client'
}
