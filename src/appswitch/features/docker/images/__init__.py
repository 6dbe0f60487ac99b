"""Lets each copy run the images that it has built.

A tag that a separate copy makes is *private*: the engine has it below a registry name of that copy (`tags.py`). The
name is changed in the request, so no other copy has the tag even for a moment. All other tags are *shared*. A private
tag covers the shared one of the same name, and a separate copy does not see what Compose has built under a shared tag.

Start reading at `routes.py`, which handles the requests. `catalog.py` finds the image that a client means, and
`views.py` decides what a client sees. Builds are in `builds.py`, `bases.py` and `dockerfile.py`, and in `buildkit`.
`removal.py` deletes and prunes, `archives.py` rewrites tar files, and `transfer.py` streams a request to the engine.
"""
