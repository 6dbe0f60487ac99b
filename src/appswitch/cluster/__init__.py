"""Hosts together: the keys and the token that make a cluster, and each host's rows on all the others.

`token` is what a new host needs, `underlay` chooses its address. `ring` holds the keys, `keys` derives one for each
purpose, `wear` counts their use. `rows` and `wire` are what hosts tell each other; `replica` decides what is new,
`repair` asks for what is missing, `mirror` reads and writes the table.
The router calls most of this, and does the sending.
"""
