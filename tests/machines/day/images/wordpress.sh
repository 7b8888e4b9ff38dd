#!/bin/sh
# Like Docker Hub's image, Apache takes the client's address from a proxy at a private address.
set -e
cat >/etc/apache2/conf-enabled/proxy.conf <<END
LoadModule remoteip_module /usr/lib/apache2/modules/mod_remoteip.so
RemoteIPHeader X-Forwarded-For
RemoteIPInternalProxy 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16
END
# shellcheck source=/dev/null
. /etc/apache2/envvars
mkdir -p "$APACHE_RUN_DIR" "$APACHE_LOG_DIR"
exec "$@"
