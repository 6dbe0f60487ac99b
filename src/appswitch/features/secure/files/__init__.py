"""The files that a host of a secure cluster keeps on disk."""
