"""`appswitch app browse`: a browser window whose localhost is that of one copy (docs/reference/browse.md).

    browser ── SOCKS ──> proxy ── the accepted socket ──> dialer ──> the copy's localhost, and the outside
    (outside AppSwitch)                                   (a program of the copy)

The browser is an ordinary program with a profile for each copy. `browsers` finds it, `settings` makes it use the
proxy for everything, and `policies` finds an administrator's settings that would prevent that. `profiles` has its
files, `urls` chooses its first page, `waiting` waits for that page's server, and `window` starts it.

The *proxy* (`proxy`, `proxy_process`) listens on the machine's loopback for as long as the browser runs, and admits
only its user. It connects nowhere itself, but passes each client to the *dialer* (`features/apps/browse/`).
"""
