"""A sitecustomize.py that shrinks a switch's caches, so that they are full early and any later growth is a leak.

At their real sizes, those with an entry for each program take up to 10,000 programs to fill.
"""

import functools

from appswitch.util.limits.bounded_dict import BoundedDict

ENTRIES = 128
real_lru_cache, real_init = functools.lru_cache, BoundedDict.__init__


def lru_cache(maxsize=ENTRIES, typed=False):
    return real_lru_cache(min(maxsize, ENTRIES) if isinstance(maxsize, int) else maxsize, typed)


def init(self, limit, **options):
    real_init(self, min(limit, ENTRIES) if options.get("evict_all") else limit, **options)


functools.lru_cache, BoundedDict.__init__ = lru_cache, init
