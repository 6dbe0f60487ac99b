"""Moves a host behind another one, which translates its address."""

from support.hosts import Host
from support.needs import need

INNER_ADDRESS = "192.168.9.2"


def put_behind(router: Host, host: Host, forwarded_port: int | None = None) -> None:
    """The router forwards at most one port, and gives outgoing traffic other source ports."""
    host.namespace.ip("link delete eth0")
    router.namespace.ip(f"link add inside type veth peer name eth0 netns {host.namespace.path}")
    for namespace, device, number in ((router.namespace, "inside", 1), (host.namespace, "eth0", 2)):
        namespace.ip(f"address add 192.168.9.{number}/24 dev {device}")
        namespace.ip(f"link set {device} up")
    host.namespace.ip("route add default via 192.168.9.1")
    router.namespace.sysctl("net/ipv4/ip_forward", 1)
    forward = f"iifname eth0 meta l4proto {{ tcp, udp }} th dport {forwarded_port} dnat to {INNER_ADDRESS};"
    rules = f"""table ip lab {{
        chain in {{ type nat hook prerouting priority -100; {forward if forwarded_port else ""} }}
        chain out {{ type nat hook postrouting priority 100; oifname eth0 masquerade random; }}
    }}"""
    router.namespace.do(need("nft"), "-f", "-", text=rules)
