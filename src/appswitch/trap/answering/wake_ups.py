"""Chooses for each program whether the answer to a trapped call wakes its thread on the worker's processor.

That *synchronous wake-up* is the quickest way to resume one thread. But it gathers all of a program's threads on one
processor, so those that compute between their calls, such as gunicorn's workers, queue there while others are idle.
The C extension (native/core/) passes a few calls to `WakeUps.sample`, which then watches how the calling thread runs.
"""

from functools import partial

from appswitch.linux.process import procfs
from appswitch.linux.process.procfs import RunTimes
from appswitch.trap.events import Events
from appswitch.trap.generators.seccomp import SeccompGenerator
from appswitch.trap.program import TrappedProgram

#: Seconds for which a thread is watched.
SAMPLE_DURATION = 0.03
#: A thread computes if its mean run lasts LONG_RUN nanoseconds, and has stopped computing below SHORT_RUN. One that
#: mostly makes network calls runs for 10 to 40 µs.
LONG_RUN, SHORT_RUN = 90_000, 50_000
#: Fewer runs than this, such as those of a program that is starting, show nothing.
MIN_RUNS = 10


def should_be_synchronous(is_synchronous: bool, sample: RunTimes) -> bool:
    """Return the next setting for a program, given the current one and a sample of one of its threads."""
    if sample.runs < MIN_RUNS:
        return is_synchronous
    if not is_synchronous:  # it no longer queues, which is no reason to go back
        return sample.running < SHORT_RUN * sample.runs
    return sample.running < LONG_RUN * sample.runs or sample.queued * 2 < sample.running


class WakeUps:
    """Samples one thread of a worker's programs at a time."""

    def __init__(self, events: Events) -> None:
        self._events, self._is_sampling = events, False

    def sample(self, program: TrappedProgram, tid: int) -> None:
        """Start watching a thread that has just made a call, unless another one is being watched."""
        if not self._is_sampling and (start := procfs.run_times(tid)) is not None:
            self._is_sampling = True
            self._events.call_later(SAMPLE_DURATION, partial(self._finish, program, tid, start))

    def _finish(self, program: TrappedProgram, tid: int, start: RunTimes) -> None:
        self._is_sampling, generator = False, program.generator
        if isinstance(generator, SeccompGenerator) and generator.fd >= 0 and (end := procfs.run_times(tid)):
            sample = RunTimes(*(after - before for before, after in zip(start, end, strict=True)))
            generator.set_synchronous(should_be_synchronous(generator.is_synchronous, sample))
