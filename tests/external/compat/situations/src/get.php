<?php
// Prints the body of the reply to a request, with PHP's HTTP stream.
readfile("http://web/", false, stream_context_create(["http" => ["ignore_errors" => true]]));
