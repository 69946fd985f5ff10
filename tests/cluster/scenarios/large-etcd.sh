# shellcheck shell=bash disable=SC2034
ABOUT="etcd holds 1 GB in 10,000 ConfigMaps: the rehearsal reads them all, and its time and memory are measured"

before() {
  local job
  # Written straight to etcd, because that is faster. The API server also reads JSON.
  on cp1 python3 - "$CERTIFICATES" << 'PYTHON'
import base64, http.client, json, os, ssl, sys
context = ssl.create_default_context(cafile=f"{sys.argv[1]}/etcd/ca.crt")
context.load_cert_chain(f"{sys.argv[1]}/etcd/healthcheck-client.crt", f"{sys.argv[1]}/etcd/healthcheck-client.key")
etcd = http.client.HTTPSConnection("127.0.0.1", 2379, context=context)
def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
def put(name: str) -> dict[str, dict[str, str]]:
    metadata = {"name": name, "namespace": "default", "uid": name}
    value = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": os.urandom(50_000).hex()}})
    return {"request_put": {"key": encoded(f"/registry/configmaps/default/{name}"), "value": encoded(value)}}
for batch in range(1000):
    etcd.request("POST", "/v3/kv/txn", json.dumps({"success": [put(f"large-{batch}-{number}") for number in range(10)]}))
    answer: bytes = etcd.getresponse().read()
    assert b"succeeded" in answer, answer
PYTHON
  within 120 "the open gates" planned
  rehearsed large &
  job=$!
  while kill -0 "$job" 2> /dev/null; do
    on cp1 systemctl show --property MemoryCurrent --value liftlock-rehearsal
    sleep 0.5
  done > "$LOGS/memory.txt"
  wait "$job"
  verdicts_are large refused
  verdicts_are large not-rehearsed
  holds 'any(.rehearsal[0].checks[]; .subject == "stored-objects" and (.text | test("\\b10[0-9]{3}\\b")))' < "$LOGS/large.json" ||
    die "the rehearsal has not read all objects"
}

figures() {
  jq --argjson memory "$(sort -n "$LOGS/memory.txt" | tail -n 1)" \
    --argjson size "$(etcdctl_ cp1 endpoint status --write-out json | jq '.[0].Status.dbSize')" \
    '{etcd_bytes: $size, rehearsal_s: .rehearsal[0].duration_s, rehearsal_peak_bytes: $memory}' "$LOGS/large.json"
}
