"""Runs the benchmarks from any directory: `python bench/run.py` equals `python -m bench` in the repository root."""

import runpy
import sys
from pathlib import Path

if __name__ == "__main__":
    # Replace this file's folder in the path, or its modules could be imported a second time without their package.
    sys.path[0] = str(Path(__file__).resolve().parent.parent)
    runpy.run_module("bench", run_name="__main__", alter_sys=True)
