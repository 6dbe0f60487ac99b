"""Usage: zeromq.py send | receive. The sender closes in an orderly way while the slow receiver is still reading."""

import sys
import time

import zmq

MESSAGES = 5000


def send(context: zmq.Context) -> None:
    with context.socket(zmq.PUSH) as jobs:
        jobs.connect("tcp://worker:5557")
        for _ in range(MESSAGES):
            jobs.send(bytes(100))


def receive(context: zmq.Context) -> None:
    with context.socket(zmq.PULL) as jobs:
        jobs.bind("tcp://*:5557")
        count = 0
        while count < MESSAGES and jobs.poll(5000 if count else 30000):
            jobs.recv()
            count += 1
            time.sleep(0.0002)
    print("complete" if count == MESSAGES else f"{count} of {MESSAGES} messages arrived")


with zmq.Context() as context:
    {"send": send, "receive": receive}[sys.argv[1]](context)
