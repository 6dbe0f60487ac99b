"""`make check-release`: runs the release gate or the periodic checks, which .ci/run leaves out.

checks.py       lists the checks, each of which is a call of make
revision.py     identifies the commit that a result belongs to
results.py      judges and stores results, and formats the table
runner.py       runs checks, some of them side by side
reaper.py       runs one command, and ends all of its processes afterwards
"""
