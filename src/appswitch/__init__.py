"""AppSwitch gives each program its own network identity, by answering its socket control calls such as connect().

ARCHITECTURE.md gives an overview, and each package's docstring describes its contents.

PYTEST_DONT_REWRITE keeps pytest from warning if this package was imported before pytest loaded its plugin.
"""

__version__ = "0.10.0.dev0"
