"""Measures ordinary application stacks natively, on a bridge and under AppSwitch: `make bench WHAT=workloads`.

__main__    the command line
streams     that of `make bench WHAT=streams`, which measures iperf on the same networks
runner      runs each workload on the networks in turn
networks    the three networks, each with its own host and its own outside
stacks      the servers and the client of each workload
programs/   the pages that the servers run, and the clients in Go, JavaScript and Python

All networks run the same commands, and one failed request discards the figure. Applications get their database's name
from a variable, nginx has its upstream's name in its configuration, and the load generators have theirs on the command
line.

A run also prints the traps and the switch's processor time for each request. To repeat one comparison without writing
the page, add `BENCH_ARGS="--only gunicorn --networks bridge,appswitch --rounds 3"`.

The gap between the floor and AppSwitch is the real switch's own time. Go's default client makes so many trapped calls
for each connection that it loses nearly half of its rate even on the floor. A repeated lookup costs the resolver
library's own work and one trapped socket(), which remains under the kernel generator and which `--hosts-cache` avoids.
A new UDP conversation is slow for another reason: its first datagram and the reply each pass through the relay's Python
code. So does the first lookup of a name, whose addresses the relay also records for allow lists and policies.
"""
