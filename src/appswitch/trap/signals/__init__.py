"""Keeps the results of trapped calls right when a signal interrupts them."""
