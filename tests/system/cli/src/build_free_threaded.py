"""Builds the wheel of the current folder as a free-threaded Python does. That also saves the time for the core."""

import sys
import sysconfig

from setuptools import build_meta

sysconfig.get_config_vars()["Py_GIL_DISABLED"] = 1
sys.abiflags += "t"
build_meta.build_wheel("dist")
