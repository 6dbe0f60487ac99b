"""The variants of `--compare`: a network whose switch comes from another checkout, or is set up differently."""

import os
import shlex
from argparse import ArgumentTypeError
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .stats import Results
from .switch import command

SYNTAX = "'NETWORK [checkout=DIR] [without=FEATURE,…] [restart-calls=WHEN] [only=CASE,…]'"
_SEPARATOR = "; "


@dataclass(frozen=True)
class Variant:
    """A network. It is a *comparison*, whose figures are never published, if it has any further setting."""

    network: str
    checkout: str = ""
    without: str = ""
    """The value of APPSWITCH_WITHOUT."""
    cases: tuple[str, ...] = ()
    """The cases in which it takes part. Empty means all."""
    restart_calls: str = ""
    """The value of `run --restart-calls` for its programs."""

    @property
    def name(self) -> str:
        """The name under which its figures are recorded."""
        without = f"without {self.without}" if self.without else ""
        return _SEPARATOR.join(filter(None, (self.network, self.checkout, without, " ".join(self.run_options))))

    @property
    def run_options(self) -> list[str]:
        """The options that it adds to each `appswitch run`."""
        return ["--restart-calls", self.restart_calls] if self.restart_calls else []

    @property
    def executable(self) -> str:
        """The path of its `appswitch` command."""
        return str(Path(self.checkout, ".venv/bin/appswitch").absolute()) if self.checkout else command()

    def runs(self, case: str) -> bool:
        """Return whether it takes part in this case."""
        return not self.cases or case in self.cases


def network_of(name: str) -> str:
    """Return the network of the variant with this name."""
    return name.partition(_SEPARATOR)[0]


def published(results: Results) -> Results:
    """Return the results without those of comparisons."""
    return Results({key: figure for key, figure in results.figures.items() if _SEPARATOR not in key[2]})


def parse(networks: Sequence[str], cases: Sequence[str], text: str) -> Variant:
    """Parse a value of `--compare`. `networks` are those that have a switch."""
    first, *words = shlex.split(text) or [""]
    network = next((name for name in networks if name.lower() == first.lower()), None)
    if network is None:
        raise ArgumentTypeError(f"{first!r} is no network with a switch: choose from {', '.join(networks)}")
    values = {"checkout": "", "without": "", "restart-calls": "", "only": ""}
    for word in words:
        key, _, value = word.partition("=")
        if key not in values or not value:
            raise ArgumentTypeError(f"{word!r} is not understood: write {SYNTAX}")
        values[key] = value
    chosen = tuple(filter(None, values["only"].split(",")))
    if unknown := [case for case in chosen if case not in cases]:
        raise ArgumentTypeError(f"{unknown[0]!r} is unknown: choose from {', '.join(cases)}")
    variant = Variant(network, values["checkout"], values["without"], chosen, values["restart-calls"])
    if variant.name == network:
        raise ArgumentTypeError(f"{text!r} changes nothing: add checkout=DIR, without=FEATURE or restart-calls=WHEN")
    if not os.access(variant.executable, os.X_OK):
        raise ArgumentTypeError(f"there is no {variant.executable}: run `make bpf` in that checkout")
    return variant
