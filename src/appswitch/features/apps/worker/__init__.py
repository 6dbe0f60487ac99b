"""The worker's part of applications: it routes the clients of opened ports, such as a browser at `NAME.localhost`.

Start reading at `localhost_routing`, which is the worker extension. It peeks at a client's Host header, and hands the
socket over. `opened_clients` has what it knows of each client. `destinations` chooses the program by its URL
(`model/apps/url_names.py`), by the page that makes the request, by the working folder that `client_folders` finds, or
by the focus, and looks it up in `opened_targets`. `focus_mark` marks the connections that the focus has routed, so that
the supervisor can make browsers reconnect when it moves. `page_reports` lets a copy's output say that its page uses
plain `localhost`, and `edited_starts` delivers the connections whose first bytes must change.

`program_urls` is a second extension, for the URLs that programs use. `url_connects` selects their connects, and
`url_delivery` hands them over. `waiting_clients` has what both extensions need to peek at a client and to refuse it.

`forwarded_listeners` is a third extension. With `run --forward`, it parks listen() until the machine's port is open.
`listener_reports` is the last one. It tells a runner when one of its parts listens.
"""
