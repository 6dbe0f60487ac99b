"""Has each kind of branch. The argument, a number, decides which ways are taken."""

from __future__ import annotations

import contextlib
import functools
import sys


@functools.cache
def conditions(number: int) -> None:
    """This stays the docstring."""
    if number == 0:
        print("none")
    elif number in (
        1,
        3,
    ):
        print("odd")
    else:
        return
    with contextlib.nullcontext():
        if number:
            print("some")
    if number:
        print("last")


def loops(number: int) -> None:
    for item in range(number):
        if item:
            break
    else:
        print("exhausted")
    while number:
        number -= 1
        if number:
            break
    while True:
        return


def cases(number: int) -> None:
    match number:
        case 0:
            print("none")
        case other if other == 1:
            print("one")
        case _:
            print("more")
    match number:
        case 1:
            print("one")


def errors(number: int) -> None:
    try:
        print(1 / number)
    except ZeroDivisionError:
        print("none")
    else:
        print("some")
    finally:
        print("always")


for function in (conditions, loops, cases, errors):
    print(function.__doc__)
    function(int(sys.argv[1]))
