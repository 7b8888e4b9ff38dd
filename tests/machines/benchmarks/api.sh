#!/usr/bin/env bash
# `skiff bench api` against a kube-apiserver with its etcd, then against Skiff: one machine, one client, one run (docs/benchmarks.md).
# Usage, as root and in a network namespace: api.sh SKIFF KUBE_APISERVER ETCD [options of `skiff bench api`]
set -euo pipefail
skiff=$1 apiserver=$2 etcd=$3
shift 3

dir=$(mktemp -d)
peers=()
end() {
    if [ "${#peers[@]}" != 0 ]; then kill -9 "${peers[@]}" || true; fi
    wait
    peers=()
    rm -rf "$dir"
} 2>/dev/null
trap end EXIT

token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >"$dir/tokens"
openssl genrsa -out "$dir/accounts.key" 2048 2>/dev/null
cat >"$dir/kubeconfig" <<END
current-context: peer
contexts: [{name: peer, context: {cluster: peer, user: admin}}]
clusters: [{name: peer, cluster: {server: "https://127.0.0.1:6443", certificate-authority: "$dir/apiserver.crt"}}]
users: [{name: admin, user: {token: "$token"}}]
END

# With the priority that a server of Skiff takes for itself.
nice -n -10 "$etcd" --data-dir "$dir/etcd" >"$dir/log" 2>&1 &
peers+=($!)
nice -n -10 "$apiserver" --etcd-servers http://127.0.0.1:2379 --cert-dir "$dir" --bind-address 127.0.0.1 --advertise-address 192.0.2.1 \
    --token-auth-file "$dir/tokens" --authorization-mode RBAC --disable-admission-plugins ServiceAccount \
    --service-cluster-ip-range 10.43.0.0/16 --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file "$dir/accounts.key" --service-account-signing-key-file "$dir/accounts.key" >>"$dir/log" 2>&1 &
peers+=($!)
until KUBECONFIG="$dir/kubeconfig" "$skiff" get namespace default >/dev/null 2>&1; do
    if [ "$SECONDS" -gt 60 ]; then
        tail "$dir/log"
        echo 'the kube-apiserver does not answer after 60 s; its last words stand above'
        exit 1
    fi
    sleep 0.2
done

"$skiff" bench api --kubeconfig "$dir/kubeconfig" --pid "${peers[0]}" --pid "${peers[1]}" "$@"
end
"$skiff" bench api "$@"
