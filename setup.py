"""The compiled core, for wheels; all else is in pyproject.toml. Where it cannot be built, AppSwitch comes without."""

import os
import sys

from setuptools import Extension, setup

sys.path[:0] = [os.path.abspath("src"), os.path.abspath("tools")]
import build_core  # noqa: E402

core = Extension(
    build_core.core.MODULE,
    [os.path.relpath(path) for path in build_core.SOURCES],
    depends=[os.path.relpath(path) for path in build_core.core.SOURCES.glob("*.h")],
    extra_compile_args=build_core.FLAGS,
    py_limited_api=True,
    optional=True,
)
setup(ext_modules=[core], options={"bdist_wheel": {"py_limited_api": "cp311"}})
