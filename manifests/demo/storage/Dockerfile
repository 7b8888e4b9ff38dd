# PostgreSQL for `skiff demo --storage`.
FROM debian:trixie-slim
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends postgresql-17 \
 && rm -rf /var/lib/apt/lists /var/lib/postgresql/17 /usr/lib/*/libLLVM* /usr/lib/*/libz3*
ENV PATH=/usr/lib/postgresql/17/bin:/usr/bin PGDATA=/data/postgres
USER postgres
