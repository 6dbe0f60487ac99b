"""Prepares the process of `appswitch run --generator kernel` before it executes the program."""
