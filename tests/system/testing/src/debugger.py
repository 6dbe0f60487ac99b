"""Stands in for pydevd. Where that would add itself to a new Python process, this raises an error."""

import os
import sys


def refuse_python(event, arguments):
    if event == "subprocess.Popen" and "python" in os.path.basename(arguments[0]):
        raise RuntimeError("the debugger would enter this process")


sys.addaudithook(refuse_python)
