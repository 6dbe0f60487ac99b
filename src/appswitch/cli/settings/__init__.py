"""How commands read and apply the settings that `switch.settings.spec` declares.

`sources` collects their values from flags, the environment and the settings `file`. For a new switch, `saved` adds
those of a cluster member's last start, and `startup` adds what depends on this host. If a switch is already up,
`already_up` compares the values with its own, applies what can change and refuses the rest.
"""
