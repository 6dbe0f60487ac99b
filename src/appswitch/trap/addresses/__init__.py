"""Decides which ports and addresses a program may bind, and chooses its ephemeral ports."""
