"""The control socket's protocol, and its client library.

`requests` declares a type for each request, and `wire` frames it as JSON. A command sends it with `client`, to the run
directory that `paths` locates. The switch checks it with `validation`, and answers from `supervisor/handlers.py`.
`listings` adds the fields that the command line and the HTTP API both show.

The switch's own processes use another protocol among themselves, which is in `channel/`.
"""
