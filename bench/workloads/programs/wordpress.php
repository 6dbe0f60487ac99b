<?php
// Serves Debian's WordPress without its settings in /etc. On the command line, it installs the site instead.
define('ABSPATH', '/usr/share/wordpress/');
define('DB_HOST', getenv('WORDPRESS_DB_HOST'));
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', '');
define('WP_SITEURL', 'http://web:8080');
define('WP_HOME', WP_SITEURL);
define('WP_USE_THEMES', true);
define('DISABLE_WP_CRON', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
$table_prefix = 'wp_';

// This replaces the function that would send the new site's owner a mail.
function wp_new_blog_notification() {}

if (PHP_SAPI === 'cli') {
    define('WP_INSTALLING', true);
    (new mysqli(DB_HOST, DB_USER))->query('CREATE DATABASE ' . DB_NAME);
    require ABSPATH . 'wp-settings.php';
    require ABSPATH . 'wp-admin/includes/upgrade.php';
    wp_install('Benchmark', 'admin', 'admin@example.org', false);
} else {
    require ABSPATH . 'wp-settings.php';
    wp();
    require ABSPATH . WPINC . '/template-loader.php';
}
