"""The package's names on systems other than Linux, so that a conftest.py that imports them still loads there."""

from appswitch.control.errors import SwitchError


class _NeedsLinux:
    def __init__(self, *_args: object, **_options: object) -> None:
        raise SwitchError("a private network needs Linux: skip this test on other systems")


ActiveFault = Network = RunningApp = RunningProgram = _NeedsLinux
NotReadyError = SwitchError
RunOptions = dict
