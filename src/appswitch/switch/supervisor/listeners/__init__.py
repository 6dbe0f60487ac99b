"""Serves a listener that one program has passed to another, as servers do when they reload.

`takeover` moves the listener's row and stored descriptors, and the new worker recovers it as after a restart.
`orphanage` holds a listener that no program has yet.
"""
