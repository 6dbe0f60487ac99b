"""The epoll reader: a BPF program that reports a file's epoll registrations and its number of references.

The kernel keeps a list of these registrations with each file, but its interfaces only list or search a whole epoll.
The program is attached to nothing and writes no kernel memory. Its user runs it on a descriptor of its own.

`reader` runs the program, and `loading` obtains it from a short-lived process. Only that process imports the rest:
`offsets` finds the kernel's structures in its BTF, `bytecode` assembles the program, and `self_test` tries it.
"""
