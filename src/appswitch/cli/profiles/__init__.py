"""Profiles, which are saved options of `appswitch run`.

`files` finds and reads them, `merging` adds one to a command line, and `lasting_change` tells how to save a change of
`appswitch allow`. `examples/` has those that `appswitch profile add` copies.
"""
