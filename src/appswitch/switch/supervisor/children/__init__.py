"""Starts the supervisor's child processes, and restarts them when they exit.

`roles` lists the children and their entry points, and `children` runs them. The other files each look after one kind
of process: the gateway, the API, a query, and a program's tracers.
"""
