"""An HTTP server that stands in for a coding agent's model, in the Responses, Chat Completions and Gemini APIs.

A prompt that contains `task-WORD` makes it call the agent's shell tool once. When the tool's output arrives, it answers
`finished-WORD`.
"""

import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

KEY = "key-for-tests"
#: Edits, tests and commits. The project's test fails outside a sandbox.
COMMAND = "echo {task} >> notes.txt && run-tests && git commit -qam {task}; echo exit-of-{task}=$?"


class ScriptedModel(ThreadingHTTPServer):
    """`histories` has, for each finished task, all tasks of its conversation."""

    def __init__(self, address):
        super().__init__((address, 0), _Handler)
        self.address = f"{address}:{self.server_port}"
        self.histories = {}
        self.outputs = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()

    def decide(self, conversation, has_tools):
        """Return the latest task, and its command if that has not run yet."""
        text = json.dumps(conversation)
        tasks = re.findall(r"task-(\w+)", text)
        if not tasks or not has_tools:  # such as a request for the conversation's title
            return "nothing", None
        task = tasks[-1]
        if f"exit-of-{task}=" not in text:
            return task, COMMAND.format(task=task)
        self.histories[task] = list(dict.fromkeys(tasks))
        self.outputs[task] = conversation[-1]
        return task, None


def _responses(task, command):
    if command:
        arguments = json.dumps({"cmd": command, "yield_time_ms": 30_000})
        item = {"type": "function_call", "name": "exec_command", "call_id": f"call_{task}", "arguments": arguments}
    else:
        item = {
            "type": "message",
            "role": "assistant",
            "content": [{"type": "output_text", "text": f"finished-{task}"}],
        }
    return [
        {"type": "response.output_item.done", "item": item},
        {"type": "response.completed", "response": {"id": task}},
    ]


def _chat_completions(task, command):
    if not command:
        return [{"choices": [{"index": 0, "delta": {"content": f"finished-{task}"}, "finish_reason": "stop"}]}]
    function = {"name": "bash", "arguments": json.dumps({"command": command, "description": "Commit"})}
    calls = [{"index": 0, "id": f"call_{task}", "type": "function", "function": function}]
    return [{"choices": [{"index": 0, "delta": {"tool_calls": calls}, "finish_reason": "tool_calls"}]}]


def _gemini(task, command):
    call = {"functionCall": {"name": "run_shell_command", "args": {"command": command}}}
    content = {"role": "model", "parts": [call if command else {"text": f"finished-{task}"}]}
    return [{"candidates": [{"content": content, "finishReason": "STOP"}]}]


#: Each API's events, by the key under which its requests have the conversation.
_APIS = {"input": _responses, "messages": _chat_completions, "contents": _gemini}


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if not any(value.endswith(KEY) for value in self.headers.values()):
            self.send_error(401)
            return
        [key] = _APIS.keys() & request
        events = _APIS[key](*self.server.decide(request[key], bool(request.get("tools"))))
        is_stream = request.get("stream") or "alt=sse" in self.path
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream" if is_stream else "application/json")
        self.end_headers()
        for event in map(json.dumps, events):
            self.wfile.write((f"data: {event}\n\n" if is_stream else event).encode())
