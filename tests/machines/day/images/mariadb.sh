#!/bin/sh
# Like the entry point of Docker Hub's image, this creates the database and its user once, and then becomes the server.
set -eu
install -d -o mysql /var/lib/mysql /run/mysqld
if [ ! -d /var/lib/mysql/mysql ]; then
    cat >/tmp/user.sql <<END
FLUSH PRIVILEGES;
CREATE DATABASE $MARIADB_DATABASE;
GRANT ALL ON $MARIADB_DATABASE.* TO '$MARIADB_USER' IDENTIFIED BY '$MARIADB_PASSWORD';
END
    mariadb-install-db --user=mysql --datadir=/var/lib/mysql --skip-test-db --skip-name-resolve --extra-file=/tmp/user.sql
    rm /tmp/user.sql
fi
exec "$@" --user=mysql --datadir=/var/lib/mysql --skip-name-resolve
