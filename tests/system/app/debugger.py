"""A client of the Debug Adapter Protocol, which attaches to debugpy as an editor does."""

import json
import socket
from itertools import count
from pathlib import Path
from typing import Any


class Debugger:
    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._incoming = self._socket.makefile("rb")
        self._numbers = count(1)
        self._events: list[dict[str, Any]] = []

    def close(self) -> None:
        self._incoming.close()
        self._socket.close()

    def attach(self, file: Path, statement: str) -> None:
        """Attach, with a breakpoint at this statement."""
        self.ask("initialize", adapterID="debugpy")
        self._send("attach", {"justMyCode": True})  # it is answered only after the configuration
        self.set_breakpoint(file, statement)

    def listen(self, port: int) -> None:
        """Have debugpy's adapter listen for a program that calls back."""
        self.ask("initialize", adapterID="debugpy")
        self._send("attach", {"listen": {"host": "127.0.0.1", "port": port}})
        self.event("debugpyWaitingForServer")

    def set_breakpoint(self, file: Path, statement: str) -> None:
        """Wait for the program, set a breakpoint at this statement, and end the configuration."""
        line = [text.strip() for text in file.read_text().splitlines()].index(statement) + 1
        self.event("initialized")
        [point] = self.ask("setBreakpoints", source={"path": str(file)}, breakpoints=[{"line": line}])["breakpoints"]
        assert point["verified"], point
        self.ask("configurationDone")

    def evaluate_at_breakpoint(self, expression: str) -> str:
        """Wait for the breakpoint, evaluate an expression there, and let the program go on without the debugger."""
        frame = self.ask("stackTrace", threadId=self.event("stopped")["threadId"])["stackFrames"][0]
        result = self.ask("evaluate", expression=expression, frameId=frame["id"])["result"]
        self.ask("disconnect", terminateDebuggee=False)
        return result

    def ask(self, command: str, **arguments: object) -> Any:
        number = self._send(command, arguments)
        while (message := self._receive()).get("request_seq") != number:
            pass
        assert message["success"], message
        return message.get("body")

    def event(self, name: str) -> Any:
        while not (found := [event for event in self._events if event["event"] == name]):
            self._receive()
        return found[0].get("body")

    def _send(self, command: str, arguments: dict[str, object]) -> int:
        number = next(self._numbers)
        body = json.dumps({"seq": number, "type": "request", "command": command, "arguments": arguments}).encode()
        self._socket.sendall(b"Content-Length: %d\r\n\r\n%s" % (len(body), body))
        return number

    def _receive(self) -> dict[str, Any]:
        header = self._incoming.readline()
        assert header, f"debugpy has closed the connection after {self._events}"
        self._incoming.readline()
        message = json.loads(self._incoming.read(int(header.split(b":")[1])))
        if message["type"] == "event":
            self._events.append(message)
        return message
