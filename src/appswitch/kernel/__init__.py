"""The kernel trap generator (docs/kernel-generator.md): BPF hooks answer a program's connects from maps.

`hooks` loads native/bpf/, and `layout` has the maps' formats. `routes` turns decisions into entries. The `compiler`
process keeps the maps current. The worker's part is in `trap.kernel`.
"""
