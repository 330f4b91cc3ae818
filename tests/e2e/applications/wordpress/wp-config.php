<?php
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', file_get_contents('/run/secrets/password'));
define('DB_HOST', getenv('DB_HOST'));
define('DISABLE_WP_CRON', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
header('X-Release: ' . getenv('RELEASE'));
$table_prefix = 'wp_';
require_once __DIR__ . '/wp-settings.php';
