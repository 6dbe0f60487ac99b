"""The stored form of a benchmark run, build/bench/NAME.json. The documentation pages are generated from it alone."""

import json
from dataclasses import asdict, dataclass, field

from .lab import Settings
from .stats import Results


@dataclass
class Run:
    """The results of a benchmark run, with its date, machine and settings."""

    date: str
    machine: dict[str, str]
    settings: Settings
    results: Results = field(default_factory=Results)
    seconds: float = 0.0
    """The duration of the run, or 0 if unknown."""

    def dump(self) -> str:
        """Return the run as JSON."""
        figures = [
            {"case": case, "cell": cell, "variant": variant, "samples": figure.samples, "reason": figure.reason}
            for (case, cell, variant), figure in self.results.figures.items()
        ]
        head = {"date": self.date, "seconds": round(self.seconds), "machine": self.machine}
        return json.dumps(head | {"settings": asdict(self.settings), "figures": figures}, indent=1)

    @classmethod
    def load(cls, text: str) -> Run:
        """Parse the JSON that `dump` returned."""
        stored = json.loads(text)
        results = Results()
        for figure in stored["figures"]:
            results.put(figure["case"], figure["cell"], figure["variant"], figure["samples"], figure["reason"])
        return cls(stored["date"], stored["machine"], Settings(**stored["settings"]), results, stored["seconds"])
