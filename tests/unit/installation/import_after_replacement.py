"""Loads a released switch, replaces its files, and prints what each import then does.

Usage: import_after_replacement.py SOURCE NEW_PACKAGE MODULE...
"""

import importlib
import logging
import os
import subprocess
import sys


def is_harmless(name):
    """Return whether a module may be loaded beside those of another version. Packages hold only their docstrings."""
    is_package = hasattr(sys.modules[name], "__path__")
    return is_package or name.startswith("appswitch.installation.")


def outcome(name):
    commands = []
    subprocess.run = lambda command, **_: commands.append(command)
    before = set(sys.modules)
    package, _, attribute = name.rpartition(".")
    try:
        getattr(__import__(package, fromlist=[attribute]), attribute)
        result = "works"
    except ImportError as error:
        result = "upgrades" if any("--upgrade" in command for command in commands) else repr(error)
    added = {each for each in sys.modules.keys() - before - {name, package} if each.startswith("appswitch.")}
    mixed = sorted(each for each in added if not is_harmless(each))
    return f"loads {mixed}" if mixed else result


def main(source, new_package, *names):
    sys.path.insert(0, source)
    importlib.import_module("appswitch.switch.daemon")
    os.rename(f"{source}/appswitch", f"{source}/former")
    os.rename(new_package, f"{source}/appswitch")
    importlib.invalidate_caches()
    logging.disable()
    for name in names:
        print(name, outcome(name))


main(*sys.argv[1:])
