"""The runner: the background process that starts, watches and stops the parts of one running application.

`server.py` is its main loop, and `clients.py` its connections to commands. `runner.py` brings each instance
(`instance.py`) to the requested state, as `rules.py` decides. `stopper.py` stops processes in order.
"""
