"""Confines processes: namespaces, control groups, Landlock and AppArmor.

Start with `namespace`, which makes a program's empty network namespace. `other_namespace` enters one for a moment.
`landlock` denies the connections that would bypass the switch. The programs of one container share a namespace, and
Landlock would keep them apart, so they get `socket_guard` instead. `control_groups` places the switch itself, and
`program_cgroup` the programs of the kernel generator. `untrusted` guards root against what users supply.
"""
