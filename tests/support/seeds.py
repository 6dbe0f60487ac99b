"""Chooses the seed of a test that draws its steps, and prints it before the first one.

`make check WHAT=soak` does not capture output, so the seed is in the log even if the run is cut short.
"""

import random


def announce(seed):
    """Print the seed as the option that repeats the test, and return it."""
    print(f"\n--seed {seed}", flush=True)
    return seed


def choose(config, default=None):
    """Announce and return the value of `--seed`, or else the default, or else a random seed."""
    choices = config.getoption("--seed"), default, random.randrange(1 << 32)
    return announce(next(seed for seed in choices if seed is not None))
