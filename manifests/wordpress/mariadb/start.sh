#!/bin/sh
# Each file in /run/secrets/databases stands for a database and a user of its name, and holds that user's password. They are read at every start.
# The administrator is who runs `mariadb` in this container, and needs none.
set -eu
data=/var/lib/mysql/data
set -- --innodb-log-file-size=16M "$@"
if [ ! -d "$data" ]; then
    # Beside its place, so that a start that is cut short leaves no half of it.
    rm -rf "$data.new"
    mariadb-install-db --datadir="$data.new" --auth-root-socket-user=mysql --skip-test-db --skip-name-resolve "$@" >/dev/null
    mv "$data.new" "$data"
fi
for file in /run/secrets/databases/*; do
    name=${file##*/}
    password=$(sed "s/['\\\\]/&&/g" "$file")
    cat <<END
CREATE DATABASE IF NOT EXISTS \`$name\`;
CREATE OR REPLACE USER '$name' IDENTIFIED BY '$password';
GRANT ALL ON \`$name\`.* TO '$name';
END
done >/run/mysqld/users.sql
exec mariadbd --datadir="$data" --init-file=/run/mysqld/users.sql --bind-address=0.0.0.0 --skip-name-resolve "$@"
