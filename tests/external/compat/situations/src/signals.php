<?php
// Children end while it opens listeners. Its handler does not restart calls.
pcntl_signal(SIGCHLD, function () {}, false);
for ($round = 0; $round < 20; $round++) {
    if (pcntl_fork() === 0) {
        posix_kill(posix_getpid(), SIGKILL);
    }
    stream_socket_server("tcp://0.0.0.0:0") or exit(1);
}
echo "complete\n";
