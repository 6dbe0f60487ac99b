"""Where the `appswitch` command begins: from here on Ctrl-C ends it as it ends any program, also during its imports."""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import

if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)


def main() -> int:
    """The console script."""
    import gc
    import sys

    if sys.argv[1:2] == ["run"]:
        gc.disable()  # this process soon becomes the program: collecting would only delay that
    elif sys.argv[0].rpartition("/")[2] == "appswitch":
        try:  # the compiled launcher has executed Python, and `ps` would show that name
            with open("/proc/self/comm", "wb") as name:
                name.write(b"appswitch")
        except OSError:
            pass

    from appswitch.cli.main import main

    return main()


if __name__ == "__main__":
    raise SystemExit(main())
