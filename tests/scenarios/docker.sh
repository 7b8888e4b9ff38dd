#!/bin/sh
# Docker's own engine and client against a registry: `docker.sh IMAGE ARCHIVE TOKEN`, in an empty folder. registry.rs runs it in namespaces that end with it,
# so that it meets no other engine of this machine.
set -eu
image=$1 archive=$2 token=$3
mount -t tmpfs none /run
mkdir state && mount -t tmpfs none state && cd state
# Engines keep a key in /etc/docker.
mkdir etc work && mount -t overlay none -o lowerdir=/etc,upperdir=etc,workdir=work /etc
mkdir -p /etc/docker && echo '{}' >/etc/docker/daemon.json
export DOCKER_CONFIG="$PWD/client" DOCKER_HOST=unix:///run/docker.sock
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n' >containerd.toml
containerd --config containerd.toml --root "$PWD/containerd" --log-level error &
dockerd --containerd /run/containerd/containerd.sock --data-root "$PWD/docker" --storage-driver vfs --log-level error \
    --bridge none --iptables=false --ip-forward=false --userland-proxy=false &
timeout 60 sh -c 'until docker version >/dev/null 2>&1; do sleep 0.1; done'

docker load --input "$archive"
id=$(docker images --quiet)
docker tag "$id" "$image"
if docker push "$image"; then echo 'it was pushed without a password' && exit 1; fi
echo "$token" | docker login --username any --password-stdin "${image%%/*}"
docker push "$image"
docker rmi --force "$id"
docker pull "$image"
[ "$(docker images --quiet)" = "$id" ]
