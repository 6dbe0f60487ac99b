"""The entry point of the `appswitch` command. It restores the default SIGINT first, so Ctrl-C works during imports."""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import

if _signal.getsignal(_signal.SIGINT) is _signal.default_int_handler:
    _signal.signal(_signal.SIGINT, _signal.SIG_DFL)


def main() -> int:
    import gc
    import sys

    if sys.platform != "linux":
        sys.exit("appswitch: this command needs Linux: run it in a Linux virtual machine")
    gc.disable()  # imports create many objects, but hardly any garbage
    _leave_installation_to_its_owner()
    if not sys.flags.ignore_environment:
        _ignore_python_variables()
    if sys.argv[1:2] == ["--build-sandbox"]:
        import os

        from appswitch.features.sandbox.launch import builder

        os._exit(builder.main(sys.argv[2:]))  # the launcher would wait for the interpreter's shutdown
    if "t" in sys.abiflags:  # a free-threaded Python warns that lmdb needs the GIL, which AppSwitch works with anyway
        import warnings

        warnings.filterwarnings("ignore", "The global interpreter lock", RuntimeWarning)
    _adopt_launcher(sys.argv[0])
    is_run_command = sys.argv[1:2] == ["run"]
    if not is_run_command and sys.argv[0].rpartition("/")[2] == "appswitch":
        try:  # if the compiled launcher executed Python, `ps` would show Python's name
            with open("/proc/self/comm", "wb") as name:
                name.write(b"appswitch")
        except OSError:
            pass

    if sys.argv[1:2] == ["app"]:
        from appswitch.launch import delegation

        if delegation.suits(sys.argv[1:]) and (exit_code := delegation.attempt(sys.argv[1:])) is not None:
            return exit_code

    def on_loaded() -> None:
        gc.freeze()  # modules are permanent, so no collection needs to scan them, before a fork or at exit
        if not is_run_command:  # `run` soon executes the program, and collecting would only delay that
            gc.enable()

    from appswitch.cli import lazy_imports

    if lazy_imports.are_safe(sys.argv[1:]):
        sys.set_lazy_imports("all")
    from appswitch.cli.main import main

    return main(on_loaded)


def _ignore_python_variables() -> None:
    """Start again with the option -E if the user's PYTHON… variables have changed this interpreter."""
    import os
    import sys

    from appswitch.util.installation import interpreter

    if not interpreter.is_affected_by(os.environb):
        return
    from appswitch.linux.process import own_environment

    if interpreter.is_affected_by(environment := own_environment.read()):  # a runner's fork has a part's variables
        arguments = sys.argv[1:]
        entry = sys.orig_argv[1 : len(sys.orig_argv) - len(arguments)]
        os.execve(sys.executable, interpreter.command(entry, arguments), environment)


def _leave_installation_to_its_owner() -> None:
    """Write no bytecode if root runs another user's installation, because that user could not remove or upgrade it."""
    import os
    import sys

    try:
        if os.geteuid() != 0 or (installed := os.stat(__file__)).st_uid == 0:
            return
    except OSError:  # an application's runner has outlived its installation, and starts a part
        return
    sys.dont_write_bytecode = True
    cache = f"{os.path.dirname(__file__)}/__pycache__"  # the import of this module may have created it
    try:
        os.chown(cache, installed.st_uid, installed.st_gid, follow_symlinks=False)
    except OSError:
        pass


def _adopt_launcher(script: str) -> None:
    """Let later commands start by the compiled launcher, if a wheel has brought one that the script does not use."""
    import os

    if os.path.basename(script) != "appswitch" or not os.path.isdir(f"{os.path.dirname(__file__)}/launch/bin"):
        return
    try:
        with open(script, "rb") as file:
            first_line = file.readline()
    except OSError:
        return
    if b"/appswitch-launcher " not in first_line and not first_line.startswith(b"#!/bin/sh"):
        from appswitch.launch import wheel_script

        wheel_script.adopt(script)


if __name__ == "__main__":
    raise SystemExit(main())
