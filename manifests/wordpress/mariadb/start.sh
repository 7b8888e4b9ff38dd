#!/bin/sh
# Each file in /run/secrets/databases defines a database and a user with the file's name, and contains that user's
# password. The files are read at every start. Running `mariadb` inside this container gives administrator access
# without a password.
set -eu
data=/var/lib/mysql/data
set -- --innodb-log-file-size=16M "$@"
if [ ! -d "$data" ]; then
    # Initialize in a temporary directory, so that an interrupted start leaves no partial data directory.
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
