"""The event loop of every process but the router (asyncio), with its timers and other sources of events.

Start with `event_loop`. It sleeps for as long as none of its `timers` is due, so an idle switch uses no processor time.
`async_loop` joins it with asyncio, for the programs that forward connections.
`acceptor` accepts a listener's connections. `signalfd`, `inotify` and `fanotify` wrap such descriptors.
`file_watch` reports any change of what one path leads to. `nonblocking` is for descriptors that a user shares.
"""
