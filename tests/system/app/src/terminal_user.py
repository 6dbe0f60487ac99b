"""A server that uses its terminal as its argument says, and reports what it finds there."""

import getpass
import os
import signal
import socket
import sys
import time
import tty


def say(text):
    os.write(1, f"{text}\r\n".encode())


def size():
    return "{1}x{0}".format(*os.get_terminal_size(0))


def listen():
    return socket.create_server(("127.0.0.1", 5173))


def keys():
    """Ask for a password, then report single keys. Ctrl-C is ignored, and `q` exits with 7."""
    say(f"password:{getpass.getpass('Secret: ')[::-1]}")
    signal.signal(signal.SIGWINCH, lambda *_: say(f"size:{size()}"))
    signal.signal(signal.SIGINT, lambda *_: say("interrupted"))
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGCONT, lambda *_: say("continued"))
    tty.setcbreak(0)
    with listen():
        say(f"pid:{os.getpid()} size:{size()}")
        while (key := os.read(0, 1)) != b"q":
            say(f"key:{key.hex()}")
    sys.exit(7)


def full():
    """Draw only changes, and everything only if the size has changed, as the usual libraries do."""
    drawn = None

    def draw(*_):
        nonlocal drawn
        if drawn != size():
            drawn = size()
            os.write(1, f"\x1b[2J\x1b[1;1HTasks\x1b[1;12H│ size:{drawn} \x1b[2;1Hweb\x1b[2;12H│ listens".encode())

    tty.setraw(0)
    os.write(1, b"\x1b[6n")
    while os.read(0, 1) != b"R":
        pass
    os.write(1, b"\x1b[?1049h\x1b[?25l\x1b[?1000h")
    signal.signal(signal.SIGWINCH, draw)
    draw()
    os.write(1, b"\x1b[9;1H\x1b[K" * 20000)  # more than a runner keeps
    with listen():
        while (key := os.read(0, 1)) != b"\x03":
            os.write(1, b"\x1b[3;1Hkey:" + key)


def question():
    say(f"terminal:{os.isatty(0)}")
    say(f"hello {input('Email: ')}")
    with listen():
        time.sleep(600)


def flood():
    """Print far more than all buffers hold, once a key or a line has come."""
    with listen():
        say("waiting")
        os.read(0, 1)
        for start in range(0, 100_000, 1000):
            os.write(1, "".join(f"{number:>79}\n" for number in range(start, start + 1000)).encode())
        say("all written")
        time.sleep(600)


def escapes():
    """Send what would reach beyond the screen, also in pieces and with the controls of eight bits."""
    signal.signal(signal.SIGCONT, lambda *_: say("continued"))
    tty.setcbreak(0)
    for piece in (
        b"\x1b]52;c;ZXZpbA==\x07\x1b]0;title\x07\x1b[21t\x1bP$q;evil\x1b\\\x05\xc2\x9d52;c;?\x07\x9b21t\x1b",
        b"]52;c;?\x07\x1b\x1b[5i]52;c;?\x07\x1b]1337;" + b"A" * 5000,
        b"\x07\x1b[31mred\x1b[0m\r\n",
    ):
        os.write(1, piece)
    with listen():
        say(f"key:{os.read(0, 1).hex()}")
        time.sleep(600)


globals()[sys.argv[1]]()
