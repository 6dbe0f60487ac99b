"""The compiler process, which writes routing decisions into BPF maps. Start with `compiler`."""
