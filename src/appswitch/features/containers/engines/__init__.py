"""Reads what Docker, Podman and containerd know about a container, and edits their settings."""
