"""AppSwitch gives each program its own network identity, by answering its socket control calls such as connect().

ARCHITECTURE.md gives an overview, and each package's docstring describes its contents.
"""

__version__ = "0.4.0"
