name: notes

x-app: &app
  build: .
  environment:
    DATABASE_URL: postgres://postgres:${DB_PASSWORD:?}@db/postgres

x-service: &service
  <<: *app
  restart: unless-stopped
  depends_on:
    db: {condition: service_healthy}
    redis: {condition: service_healthy}

services:
  web:
    <<: *service
    volumes: [uploads:/app/uploads]
    ports: ["8081:3000"]
    deploy: {replicas: 2}
    x-skiff: {host: notes.example.test}

  # The staff's copy has so few visitors that the connections to it become idle.
  office:
    <<: *service
    x-skiff: {host: office.example.test}

  worker:
    <<: *service
    command: node src/worker.js

  db:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD:?}
    volumes:
      - database:/var/lib/postgresql/data
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
    healthcheck:
      test: [CMD-SHELL, "psql -h 127.0.0.1 -U postgres -c 'select from reports limit 1' || exit 1"]
      interval: 4s
      timeout: 3s
      retries: 10
      start_period: 2m

  redis:
    image: redis:8
    restart: unless-stopped
    command: redis-server --appendonly yes
    volumes: [queue:/data]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 5s

jobs:
  nightly:
    <<: *app
    command: node src/nightly.js
    triggers:
      schedule: ["${REPORT_SCHEDULE:-0 3 * * *}"]

volumes:
  database:
  queue:
  uploads:
