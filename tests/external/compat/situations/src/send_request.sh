# Usage: send_request.sh CMD…. Gives the command an HTTP request as its input.
printf 'GET / HTTP/1.0\r\n\r\n' | "$@"
