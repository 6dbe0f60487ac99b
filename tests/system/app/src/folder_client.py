"""folder_client.py PORT WORDS [ARG…]: sends the words to localhost, and prints the first answer's body, or the error.

Without words, it waits for a greeting. The other arguments only appear in its command line.
"""

import socket
import sys

try:
    with socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60) as sock:
        if sys.argv[2]:
            sock.sendall(sys.argv[2].encode())
        print(sock.recv(65536).decode().rpartition("\r\n\r\n")[2].strip())
except OSError as error:
    print(type(error).__name__)
