"""Typed messages between the processes of one switch."""
