# WordPress on Apache from Debian's packages. Per-site settings come from the environment (wp-config.php).
FROM debian:bookworm-slim
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        apache2 libapache2-mod-php wordpress wordpress-theme-twentytwentythree \
 && apt-get clean && rm -rf /var/lib/apt/lists/*
COPY site.conf /etc/apache2/sites-available/000-default.conf
COPY wp-config.php /usr/share/wordpress/
VOLUME /var/lib/wordpress/wp-content/uploads
EXPOSE 80
# Apache shuts down gracefully on SIGWINCH.
STOPSIGNAL SIGWINCH
CMD ["sh", "-c", ". /etc/apache2/envvars && mkdir -p $APACHE_RUN_DIR && exec apache2 -DFOREGROUND"]
