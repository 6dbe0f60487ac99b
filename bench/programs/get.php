<?php
// get.php URL SECONDS: makes requests with PHP's streams, and prints "requests seconds".
[, $url, $seconds] = $argv;
$started_at = microtime(true);
for ($count = 0; ($elapsed = microtime(true) - $started_at) < $seconds; $count++) {
    if (file_get_contents($url) === false) {
        exit(1);
    }
}
printf("%d %f\n", $count, $elapsed);
