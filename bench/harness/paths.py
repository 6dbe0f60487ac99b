"""The folders and the page that the benchmarks read from and write to."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
PROGRAMS = ROOT / "bench" / "programs"
RESULTS_DIR = ROOT / "build" / "bench"
PAGES_DIR = ROOT / "docs" / "results"
#: The page in which each benchmark has a section.
PERFORMANCE = "performance.md"
