"""Builds a sandbox around the process of `appswitch run`, before it becomes the program."""
