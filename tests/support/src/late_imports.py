"""Prints as JSON what a process of one version of AppSwitch may import after it has loaded a module.

Usage: late_imports.py SOURCE MODULE[,MODULE]... [IGNORED]...
`direct` has the modules of AppSwitch that the functions of the loaded ones import. `all` has every module that is read
from a file if those imports are carried out, and then those in the functions of the new modules, and so on.
"""

import ast
import importlib.util
import json
import re
import sys

LATE_IMPORT = re.compile(r"^( +|lazy )(from \S+ )?import ", re.MULTILINE)


def deferred_imports(module):
    """Yield the names of the modules that a module imports lazily, or in its functions."""
    source = module.__loader__.get_source(module.__name__)
    if not LATE_IMPORT.search(source):  # parsing every module would take seconds
        return
    tree = ast.parse(source)
    functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    lazy = [node for node in tree.body if getattr(node, "is_lazy", False)]
    for node in (node for outer in (*functions, *lazy) for node in ast.walk(outer)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            base = importlib.util.resolve_name("." * node.level + (node.module or ""), module.__package__)
            for alias in node.names:
                name = f"{base}.{alias.name}"
                yield name if is_package(base) and importlib.util.find_spec(name) else base


def is_package(name):
    return importlib.util.find_spec(name).submodule_search_locations is not None


def imported_by(names):
    own = [sys.modules[name] for name in names if name.partition(".")[0] == "appswitch"]
    return {name for module in own if module.__file__.endswith(".py") for name in deferred_imports(module)}


def main(source, entry_points, *ignored):
    sys.path.insert(0, source)
    for name in entry_points.split(","):
        importlib.import_module(name)
    loaded = set(sys.modules)
    direct = imported_by(loaded) - loaded - set(ignored)
    seen = set(loaded)
    pending = direct
    while pending:
        for name in pending:
            importlib.import_module(name)
        added = set(sys.modules) - seen
        seen |= added
        pending = imported_by(added) - seen - set(ignored)
    specs = [getattr(sys.modules[name], "__spec__", None) for name in seen - loaded]
    result = {
        "direct": sorted(name for name in direct if name.startswith("appswitch.")),
        "all": sorted(spec.name for spec in specs if spec is not None and spec.has_location),
    }
    print(json.dumps(result))


main(*sys.argv[1:])
