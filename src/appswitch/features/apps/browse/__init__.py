"""The *dialer*, a program of a copy that makes the connections of that copy's browser window (`app/browse/`).

The copy's runner starts it as `app run` starts a command, so it has the copy's sandbox and allow list, and ends with
the copy. It listens on nothing, so no program can use it. The previous release's runner starts it by this path too.

`socks` has the protocol, `connections` looks names up and connects, and `upstream` continues through a company's proxy.
`guard` keeps outside pages away from local servers: `requests` finds each request, and `pages` judges it.
"""
