"""Waits for a policy to reach the hosts of a cluster."""

from support.program import wait_until

DENY = "default = 'deny'\n"


def own(host):
    return next(row for row in host.members() if row["own"])


def await_policy(hosts, number):
    def same():
        ids = {own(host)["policy"] for host in hosts}
        return len(ids) == 1 and str(*ids).startswith(f"{number}-")

    wait_until(same, lambda: f"policy {number} on all: {[host.members() for host in hosts]}")
