# shellcheck shell=bash
# The way to the API. BALANCER is one of these:
#
#   haproxy     haproxy on a machine of its own; the default with three or more control planes
#   keepalived  haproxy on each control plane, and a virtual IP that keepalived gives to one of them
#   none        the address of cp1
BALANCER=''

balancer() { if ((CONTROL_PLANES >= 3)); then echo "${BALANCER:-haproxy}"; else echo "${BALANCER:-none}"; fi; }

# api_endpoint: prints kubeadm's controlPlaneEndpoint
api_endpoint() { if [ "$(balancer)" = none ]; then echo "$(node_host cp1):6443"; else echo "$(node_host balancer):8443"; fi; }

haproxy_start() { # MACHINE
  local node
  on "$1" tee /etc/haproxy/haproxy.cfg << CONFIG
global
  user haproxy
  maxconn 500
listen api
  bind $(by_ip_family "" ::):8443
  mode tcp
  balance roundrobin
  timeout connect 5s
  timeout client 1h
  timeout server 1h
  retries 1
  option redispatch
  option httpchk GET /healthz
$(for node in $(control_planes); do echo "  server $node $(node_address "$node"):6443 check check-ssl verify none"; done)
CONFIG
  on "$1" systemctl enable --now haproxy
}

keepalived_start() { # NODE
  local peers
  peers=$(for node in $(control_planes); do [ "$node" = "$1" ] || node_address "$node"; done)
  haproxy_start "$1"
  on "$1" tee /etc/keepalived/keepalived.conf << CONFIG
vrrp_script api {
  script "/usr/bin/curl --silent --fail --insecure --max-time 2 https://127.0.0.1:8443/healthz"
  interval 3
  weight -10
  fall 10
  rise 2
}
vrrp_instance api {
  interface eth0
  virtual_router_id 1
  priority $((100 - $(node_number "$1")))
  unicast_peer {
    $peers
  }
  virtual_ipaddress {
    $(node_address balancer)
  }
  track_script {
    api
  }
}
CONFIG
  on "$1" systemctl enable --now keepalived
}

balancer_start() {
  local node
  case $(balancer) in
    haproxy) machine balancer; haproxy_start balancer ;;
    keepalived) for node in $(control_planes); do keepalived_start "$node"; done ;;
  esac
}

# answered_by NODE: prints the address of the control plane that answers if the client connects to
# this one
answered_by() {
  on client openssl s_client -connect "$(node_address "$1"):6443" < /dev/null 2> /dev/null |
    openssl x509 -noout -ext subjectAltName | grep -o "$SUBNET\.[0-9]*" | sed -n 1p
}
answers_itself() { [ "$(answered_by "$1")" = "$(node_address "$1")" ]; } # NODE

# check_no_detour: checks that no control plane has kept the rules of a detour
check_no_detour() {
  local node
  for node in $(control_planes); do
    lacks liftlock-detour on "$node" nft list tables || { echo "$node still has the table of a detour"; return 1; }
  done
}
