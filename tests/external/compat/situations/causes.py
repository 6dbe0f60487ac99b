"""The known reasons for which a program can fail more often than natively. Any other excess is an error."""

from dataclasses import dataclass

from .trial import QUICK_REFUSAL, SIGNALS, UPLOAD, Outcome, Situation, Trial


@dataclass(frozen=True)
class Cause:
    """A reason, and the programs to which it applies in one situation. `text` continues their names on the page."""

    situation: Situation
    programs: tuple[str, ...]
    text: str


CAUSES = (
    Cause(
        QUICK_REFUSAL,
        ("Dart", "LuaSocket", "netcat-openbsd"),
        """TCP resets a connection whose request the server does not read. These clients give up at the reset, although
        the reply is waiting, so they pass only if they are quicker than it. They lose that race natively too. A trapped
        call changes which process runs first, which can raise or lower the rate. A server avoids the reset by reading
        until the client closes.""",
    ),
    Cause(
        QUICK_REFUSAL,
        ("Deno", "obstore", "uv", "xh"),
        """Their HTTP library, hyper, rejects a reply that arrives before it has sent the request. That is a race
        natively too.""",
    ),
    Cause(
        UPLOAD,
        ("curl", "Dart", "Perl HTTP::Tiny", "Ruby", "wget", "xh"),
        """The unread body causes a reset, and these clients do not read the reply after a failed write. They pass only
        if they have written the whole body before the reset arrives. Natively too, that depends on which process runs
        first, and on the size of the socket's buffer.""",
    ),
    Cause(
        SIGNALS,
        ("Perl: 1 kHz SIGUSR1, requests",),
        """For a signal that comes from neither a child nor a timer, the switch
        [restarts calls](../reference/generators.md#restarting-interrupted-calls) only after one has failed with
        `EINTR`. Use `--restart-calls always`.""",
    ),
    Cause(
        SIGNALS,
        (
            "Perl: children end, listen",
            "Perl: children end, requests",
            "PHP: children end, listen",
            "Python: children end, requests",
        ),
        """These scripts install a handler, start a child that exits at once, and open a socket, all within a
        millisecond or two. The signal can then come before the switch has
        [found the handler](../reference/generators.md#restarting-interrupted-calls). Use `--restart-calls always`.""",
    ),
)


def cause_of(trial: Trial) -> Cause | None:
    """Return the known cause of this trial's failures, if there is one."""
    return next((each for each in CAUSES if each.situation is trial.situation and trial.program in each.programs), None)


def is_unexplained(outcome: Outcome, native: Outcome) -> bool:
    """Return whether a program failed more often than natively, or always, for no known reason."""
    is_broken = len(outcome.failures) == outcome.runs
    return (is_broken or len(outcome.failures) > len(native.failures)) and cause_of(outcome.trial) is None
