"""Code that every other package may use, and that knows nothing of networks.

- `text/` parses what users type, and formats what they read.
- `limits/` bounds memory and log space.
- `formats.py` lists every stored and wire format with its versions.
- `release.py` has this release's number, and `previous_release.py` has what only the previous release needs.
- `installation/` keeps a running process on the version that it started with.
"""
