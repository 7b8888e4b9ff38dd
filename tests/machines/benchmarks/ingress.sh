#!/usr/bin/env bash
# A node's proxy beside Debian's nginx: the same backend, certificate, cipher, headers and kept connections, two threads or workers each, under h2load (docs/benchmarks.md).
# Usage, as root: ingress.sh SKIFF NGINX SECONDS FILE. SECONDS is the length of each of eight runs.
# FILE gets the figures as two lines of JSON: Skiff's, then those of nginx.
set -euo pipefail
skiff=$1 nginx=$2 seconds=$3 json=$4
dir=$(mktemp -d)
peers=()
end() {
    if [ "${#peers[@]}" != 0 ]; then kill "${peers[@]}" || true; fi
    wait
    "$skiff" down --dir "$dir/cluster" >/dev/null && rm -rf "$dir"
}
trap end EXIT
cd "$dir"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web.example -keyout key -out crt 2>/dev/null

"$skiff" up --servers 1 --agents 1 --dir "$dir/cluster" >/dev/null
export KUBECONFIG=$dir/cluster/kubeconfig
agent=$(pgrep -o -f " agent .*--data-dir $dir/cluster/a1")
node=$("$skiff" get node a1 -o 'jsonpath={.status.addresses[0].address}')
# Client, proxies and backend are all in the node's network.
inside=(nsenter --net --target "$agent")

"$skiff" apply -f - >/dev/null <<END
{apiVersion: v1, kind: Secret, metadata: {name: web}, data: {tls.crt: "$(base64 -w0 crt)", tls.key: "$(base64 -w0 key)"}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: web, labels: {kubernetes.io/service-name: web}},
 addressType: IPv4, ports: [{port: 9000}], endpoints: [{addresses: ["$node"]}]}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web, annotations: {ingress.skiff.dev/ssl-redirect: "false"}},
 spec: {tls: [{secretName: web}], rules: [{host: web.example}], defaultBackend: {service: {name: web, port: {number: 80}}}}}
END

nginx() { # NAME WORKERS SERVERS
    echo "daemon off; user root; pid $1.pid; worker_processes $2; events { worker_connections 1000; }
        http { access_log off; keepalive_requests 100000000; $(printf '%s_temp_path tmp; ' client_body proxy fastcgi uwsgi scgi) $3 }" >"$1.conf"
    "${inside[@]}" "$nginx" -p "$dir" -e stderr -c "$1.conf" &
    peers+=($!)
}
nginx backend 1 "server { listen 9000; return 200 $(openssl rand -hex 512); }"
nginx proxy 2 "upstream web { server $node:9000; keepalive 256; keepalive_requests 100000000; }"'
    server { listen 8080 reuseport; listen 8443 ssl http2 reuseport; ssl_protocols TLSv1.3; ssl_certificate crt; ssl_certificate_key key;
        location / { proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $host;
            proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr; proxy_set_header X-Forwarded-Host $host;
            proxy_set_header X-Forwarded-Port $server_port; proxy_set_header X-Forwarded-Proto $scheme; } }'
for port in 443 8443; do
    "${inside[@]}" curl -fks --noproxy '*' --retry 20 --retry-delay 1 --retry-all-errors -o answer --connect-to "::$node:$port" https://web.example/
done

# The kernel divides CPU time by cgroup first. In that of the client and the backend, nginx would gain a tenth.
dataplane=$(pgrep -P "$agent" -f '^skiff-dataplane' || true)
cgroup=$(awk -F: '$2 ~ /(^|,)cpu(,|$)/ { v1 = "/" $2 $3 } $2 == "" { v2 = $3 } END { print v1 ? v1 : v2 }' "/proc/${dataplane:-$agent}/cgroup")
for worker in $(pgrep -P "${peers[1]}"); do echo "$worker" >"/sys/fs/cgroup$cgroup/cgroup.procs"; done

ticks() { for pid in $1; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }
measure() { # PIDS PORT OPTIONS: requests a second, and microseconds of the proxy for each
    local before
    before=$(ticks "$1")
    "${inside[@]}" h2load -D "$seconds" --tls13-ciphers TLS_AES_128_GCM_SHA256 --connect-to "$node:$2" "${@:3}" >said
    if ! grep -q ' 0 failed, 0 errored' said; then cat said >&2 && exit 1; fi
    awk -v used=$(($(ticks "$1") - before)) -v seconds="$seconds" '/^status codes/ { print $3 / seconds, used * 10000 / $3 }' said
}
compare() { # WHAT PORT OPTIONS
    ours=$(measure "$agent $dataplane" "${@:2}")
    theirs=$(measure "$(pgrep -P "${peers[1]}")" $((8000 + $2)) "${@:3}")
    echo "$ours $1" >>ours
    echo "$theirs $1" >>theirs
    echo "$ours $theirs" | awk -v what="$1" '{ printf "%-26s skiff %6d/s, %5.1f us each; nginx %6d/s, %5.1f us each; ratio %.2f\n", what, $1, $2, $3, $4, $1 / $3 }'
}
compare 'HTTP/1.1, 64 clients' 80 --h1 -c64 http://web.example/
compare 'HTTP/1.1, TLS, 1 client' 443 --h1 -c1 https://web.example/
compare 'HTTP/1.1, TLS, 64 clients' 443 --h1 -c64 https://web.example/
compare 'HTTP/2, TLS, 16 x 8' 443 -c16 -m8 https://web.example/
for side in ours theirs; do
    jq -Rnc '[inputs | split(" ") | (.[2:] | join(" ")) as $what | {($what): (.[0] | tonumber), "\($what): CPU": (.[1] | tonumber / 1000)}] | add' "$side"
done >>"$json"
