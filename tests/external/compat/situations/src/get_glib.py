"""Prints the reply to a request, with GLib's socket client."""

import sys

from gi.repository import Gio

connection = Gio.SocketClient().connect_to_host("web", 80)
connection.get_output_stream().write_all(b"GET / HTTP/1.0\r\n\r\n")
while data := connection.get_input_stream().read_bytes(65536).get_data():
    sys.stdout.buffer.write(data)
