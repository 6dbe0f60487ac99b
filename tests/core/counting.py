"""Who has answered a program's calls."""

from collections import Counter

TIMES = 6


def counted(switch, do):
    """How the switch's counters grow when this is done TIMES, after twice for what Python does at first.

    `by_python`: the calls that the core has declined.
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
    grown["by_python"] = round((grown["traps"] - grown["core_calls"]) / TIMES)
    return grown
