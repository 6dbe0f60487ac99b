"""Who has answered a program's calls."""

from collections import Counter

TIMES = 6


def counted(switch, do):
    """How the switch's counters grow when this is done TIMES, after twice for what Python does at first.

    Each time: `by_python` are the calls that the core has declined; `in_python` also those that Python has helped
    with, and other events that have entered it.
    """

    def read():
        return Counter(switch.ask("status")["counters"])

    do()
    do()
    before = read()
    for _ in range(TIMES):
        do()
    grown = read() - before
    # At each look the worker may have a call in hand: that one is counted as a trap, and not yet as the core's.
    grown["by_python"] = round((grown["traps"] - grown["core_calls"] - grown["core_assisted"]) / TIMES)
    grown["in_python"] = round((grown["traps"] - grown["core_calls"] + grown["python_events"]) / TIMES)
    return grown
