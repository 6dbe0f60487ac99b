"""BPF without libbpf: maps, a loader, and two small assemblers.

eBPF programs come from two sources. clang compiles the kernel generator's hooks into object files, which `loader` reads
and attaches to cgroups. UDP offload builds its programs at run time with `assembler`, so it needs no compiler, and
`tcx` attaches them to network devices. Both use `maps`. `classic` assembles seccomp filters, which are not eBPF.
`attached` lists the programs of a device or cgroup, and `foreign_hooks` names those of other tools in errors.
`epoll_reader` is assembled at run time too, and is never attached.
"""
