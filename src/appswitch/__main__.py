"""Where the `appswitch` command begins: from here on Ctrl-C ends it as it ends any program, also during its imports."""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import

if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)


def main() -> int:
    """The console script."""
    import gc
    import sys

    gc.disable()  # imports make many objects, and hardly any garbage
    running = sys.argv[1:2] == ["run"]
    if not running and sys.argv[0].rpartition("/")[2] == "appswitch":
        try:  # the compiled launcher has executed Python, and `ps` would show that name
            with open("/proc/self/comm", "wb") as name:
                name.write(b"appswitch")
        except OSError:
            pass

    def loaded() -> None:
        gc.freeze()  # modules stay: no collection need look through them, before a fork or at the exit
        if not running:  # that process soon becomes the program: collecting would only delay it
            gc.enable()

    from appswitch.cli.main import main

    return main(loaded)


if __name__ == "__main__":
    raise SystemExit(main())
