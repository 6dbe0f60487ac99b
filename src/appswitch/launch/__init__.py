"""Prepares the process of `appswitch run` before it executes the user's program.

`namespace_setup` creates the network namespace, `host_files` overrides /etc/hosts and /etc/resolv.conf, `root_files`
copies files whose owner is checked, and `filter` builds the seccomp filter that traps network calls. `confine` applies
them all. Every program start waits for these imports, so they use only the standard library. Modules with a NamedTuple
also avoid postponed annotations, which NamedTuple would compile one by one.

For an allow list, `allow_list_file` reads each `@FILE`, and `model/options/allow_list.py` normalizes the list into one
string, which is among the program's options. `model/domains.py` has the names and patterns that it shares with
policies. `denial_reporter` prints what the list denies.

For a copy of an application, `covers` mounts its Docker socket over the engine's.

For a container, `engine_devices` imitates the devices that its engine has assigned.

docs/reference/security.md lists the measures that keep a hostile program from getting past the switch.
"""
