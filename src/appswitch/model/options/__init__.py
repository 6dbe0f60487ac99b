"""The options of `appswitch run`. `program_spec` declares them all, and the other files parse one each.

An allow list takes two steps: `launch.allow_list_file` reads each `@FILE`, and `allow_list` normalizes the entries into
one string. `model.domains` has the names and patterns that it shares with policies.
"""
