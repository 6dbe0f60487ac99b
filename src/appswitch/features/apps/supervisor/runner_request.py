"""Connects a program in a sandbox to the runner of its own application, and to no other."""

from appswitch.control import wire
from appswitch.control.channel import runner_socket
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ConnectToRunner
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.control import ControlClient


def handle(context: SupervisorContext, client: ControlClient, entry: ProgramEntry, _: ConnectToRunner) -> None:
    """Reply with the descriptor of a new connection to the runner. Raises SwitchError if there is none."""
    if entry.copy is None:
        raise SwitchError(
            "this sandbox belongs to no application: start that with `appswitch app up --sandbox`, and this program "
            "with `appswitch app run`"
        )
    uid, copy_digest = entry.copy
    is_down = SwitchError(f"{entry.identity.name} is not running: run `appswitch app up` outside the sandbox")
    try:
        with runner_socket.connect(context.run_dir.path, uid, copy_digest) as connection:
            if wire.peer_credentials(connection)[1] != uid:
                raise is_down
            wire.send(client.sock, {"ok": True}, [connection.fileno()])
    except BlockingIOError:
        raise SwitchError(f"the runner of {entry.identity.name} is busy: try again") from None
    except OSError:
        raise is_down from None
    context.control.drop(client)
