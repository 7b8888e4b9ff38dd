#!/bin/sh
# Like the entry point of Docker Hub's image, this creates the database once, and then becomes the server.
set -eu
if [ "$(id -u)" = 0 ]; then
    install -d -o postgres -m 700 "$PGDATA" /run/postgresql
    exec setpriv --reuid postgres --regid postgres --clear-groups "$0" "$@"
fi

if [ ! -s "$PGDATA/PG_VERSION" ]; then
    echo "${POSTGRES_PASSWORD:-$(cat "$POSTGRES_PASSWORD_FILE")}" >/tmp/password
    initdb --auth trust --locale C.UTF-8 --pwfile /tmp/password
    rm /tmp/password
    echo "host all all all ${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}" >>"$PGDATA/pg_hba.conf"
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"

    for script in /docker-entrypoint-initdb.d/*.sql; do
        if [ -e "$script" ]; then postgres --single -j postgres <"$script"; fi
    done
fi
exec "$@"
