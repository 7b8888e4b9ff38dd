name: blog

services:
  wordpress:
    image: wordpress:6
    restart: unless-stopped
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD:?}
      EDITION: edition 0
    volumes: [uploads:/var/lib/wordpress/wp-content/uploads]
    depends_on:
      db: {condition: service_healthy}
    x-skiff: {host: blog.example.test}

  db:
    image: mariadb:11
    restart: unless-stopped
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: ${DB_PASSWORD:?}
    volumes: [database:/var/lib/mysql]
    healthcheck:
      test: [CMD, mariadb, -e, select 1]
      interval: 5s
      start_period: 2m

volumes:
  database:
  uploads:
