# MariaDB from Debian's packages. start.sh initializes the data directory in a volume on first start.
FROM debian:bookworm-slim
RUN useradd --system --uid 999 --user-group mysql \
 && apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends mariadb-server-core mariadb-client \
 && apt-get clean && rm -rf /var/lib/apt/lists/* \
 && install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
COPY --chmod=755 start.sh /usr/local/bin/
USER mysql
VOLUME /var/lib/mysql
EXPOSE 3306
ENTRYPOINT ["start.sh"]
