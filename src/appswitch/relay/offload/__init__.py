"""UDP offload: eBPF forwards established conversations between root's programs on one host, bypassing the relay.

The relay still decides where each conversation goes, and then calls `offload.py`. `plan.py` tracks which
conversations can be entered into the BPF map, and `bytecode.py` generates the eBPF. `hub.py` manages the network
namespace that connects the programs' namespaces by veth pairs. The host's own network is not touched.
"""
