"""AppSwitch: programs with an identity of their own, by answering their network control calls.

ARCHITECTURE.md is the map; each package's docstring says what lives there.
"""

__version__ = "0.3.0"
