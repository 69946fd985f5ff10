# shellcheck shell=bash disable=SC2034
ABOUT="one of three etcd members is down: the plan is refused until this member runs again, so that no second member stops. There is no load balancer, and the agent of cp1 dies while its clients take the detour"
CONTROL_PLANES=3 BALANCER=none

before() {
  on cp3 mv /etc/kubernetes/manifests/etcd.yaml /srv/etcd.yaml
  within 120 "etcd on cp3 to stop" member_is_down
  # The API server on cp3 uses the member on cp3, so it is not ready either.
  refused "api-server-unready quorum"
  on cp3 mv /srv/etcd.yaml /etc/kubernetes/manifests/etcd.yaml
  within 120 "etcd on cp3" check_etcd
  within 120 "the API server on cp3" api_server_is_ready cp3
  # The kubelet on cp3 had no API server while etcd was down, so wait until its Node is Ready again.
  cluster_ready
}

# Looks for the etcd process instead of sending a request, because etcd still answers connected
# clients while it shuts down.
member_is_down() { ! on cp3 pidof etcd; }

fault() {
  reaches cp1 drain
  [[ $(answered_by cp1) =~ \.1[23]$ ]] || die "no other control plane answers for cp1"
  on cp1 sh -c 'systemctl kill --signal=KILL liftlock-agent; systemctl stop liftlock-agent'
  within 10 "cp1 to answer by itself" answers_itself cp1
  on cp1 systemctl start liftlock-agent
}
