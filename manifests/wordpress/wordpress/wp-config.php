<?php
foreach (['DB_HOST', 'DB_NAME', 'DB_USER', 'DB_PASSWORD'] as $name) {
    define($name, getenv("WORDPRESS_$name"));
}
define('DB_CHARSET', 'utf8mb4');
$table_prefix = 'wp_';

define('WP_CONTENT_DIR', '/var/lib/wordpress/wp-content');
// Code comes with the image: what a site installed by itself would go with its pod. So it need not look for updates either.
define('DISALLOW_FILE_MODS', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);

// TLS ends at the Ingress.
if (($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? '') === 'https') {
    $_SERVER['HTTPS'] = 'on';
}

require_once ABSPATH . 'wp-settings.php';
