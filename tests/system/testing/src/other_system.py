"""Runs a module as on a system where AppSwitch's interfaces to Linux do not load: other_system.py MODULE [ARG]..."""

import os
import runpy
import sys
import sysconfig

sysconfig.get_config_vars()  # they are found by the platform's name
sys.platform = "freebsd14"
sys.modules["appswitch.linux"] = None
sys.path[0] = os.getcwd()
del sys.argv[0]
runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
