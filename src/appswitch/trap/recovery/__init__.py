"""Saves what a worker's replacement needs in order to serve the programs as if nothing had happened.

Start reading at `restart`, which has the order of the steps. The supervisor holds copies of the listeners and other
descriptors, and sends them ahead of each program. A listener that is passed from another program is recovered in the
same way.

Some state is written at every change, so that it survives a crash: the options that were set on unconnected sockets
(`touched_log`), and the descriptors that are being installed (`pending_installs`). The rest is saved only when the
worker exits in order: undelivered connections (`handover`), and deadlines (`restart`). `inheritance` carries a program
to the standby process and back. Finally, the calls that nobody has answered are handled again
(`generators.call_records`), or `open_calls` makes their threads repeat them.
"""
