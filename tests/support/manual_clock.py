"""A clock that a test advances by hand, for `Timers` and `EventLoop`."""


class ManualClock:
    """`timers` is an instance of `kind` that runs on this clock."""

    def __init__(self, kind, now=0.0):
        self.now = now
        self.timers = kind(lambda: self.now)

    def advance(self, seconds):
        """Let time pass, and fire each timer at its deadline."""
        end = self.now + seconds
        while self.timers._timers and (deadline := self.timers._timers[0][0]) <= end:
            self.now = max(self.now, deadline)
            self.timers.run_timers(self.now)
        self.now = end

    def fire_next(self):
        """Jump to the next deadline, and fire what is due then."""
        assert self.timers._timers, "no timer is pending"
        self.now = max(self.now, self.timers._timers[0][0])
        self.timers.run_timers(self.now)
