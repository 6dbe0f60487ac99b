<?php
// A page that looks Redis up by name, connects, and makes one query. The status stays 500 unless that succeeds.
http_response_code(500);
$redis = new Redis();
$requests = $redis->connect(getenv('REDIS_HOST'), 6379) ? $redis->incr('requests') : false;
if ($requests !== false) {
    http_response_code(200);
    echo $requests;
}
