"""The compiled parts, for wheels; all else is in pyproject.toml. AppSwitch comes without any that cannot be built."""

import os
import shutil
import sys
from pathlib import Path

from setuptools import Distribution, Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

sys.path[:0] = [os.path.abspath("src"), os.path.abspath("tools")]


class BuildWithRuntime(build_py):
    def run(self) -> None:
        import build_bpf
        import build_launcher
        import build_runtime

        if not self.editable_mode:  # an earlier build in this clone may have left files of another version
            shutil.rmtree(Path(self.build_lib, "appswitch"), ignore_errors=True)
        super().run()
        if not self.editable_mode:
            build_runtime.build(Path(self.build_lib))
            build_launcher.build_into(Path(self.build_lib))
            build_bpf.build(Path(self.build_lib))


class BuildCore(build_ext):
    def get_ext_filename(self, fullname: str) -> str:
        """Return the name that `make venv` gives the core too, so that neither build hides the other."""
        import build_core

        return os.path.join(*fullname.split(".")[:-1], build_core.FILE_NAME)


class BinaryDistribution(Distribution):
    def has_ext_modules(self) -> bool:
        """Even without the core, a wheel has programs for one processor."""
        return True


def setup_for_linux() -> None:
    import build_core

    core = Extension(
        build_core.core.MODULE,
        [os.path.relpath(path) for path in build_core.SOURCES],
        depends=[os.path.relpath(path) for path in build_core.core.SOURCES.rglob("*.h")],
        extra_compile_args=[*build_core.FLAGS, "-Wno-error"],  # a new warning must not cost a user the core
        py_limited_api=True,
        optional=True,
    )
    # Units, completion and man pages: `make packages` puts them into the sdist.
    data = [(str(path.parent.relative_to("data")), [str(path)]) for path in Path("data").rglob("*") if path.is_file()]
    setup(
        distclass=BinaryDistribution,
        ext_modules=[] if build_core.core.IS_FREE_THREADED else [core],
        data_files=data,
        cmdclass={"build_ext": BuildCore, "build_py": BuildWithRuntime},
        options={} if build_core.core.IS_FREE_THREADED else {"bdist_wheel": {"py_limited_api": "cp315"}},
    )


if sys.platform == "linux":
    setup_for_linux()
else:  # a team's requirements must install everywhere; the build tools import modules that load only on Linux
    setup()
