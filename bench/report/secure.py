"""Renders the section of docs/results/performance.md on the cost of encryption."""

from ..harness.lab import Lab, Settings
from ..harness.record import Run
from ..harness.stats import Results
from .tables import made, reflow, spread, table

CASE = "secure"
TUNNEL, APPSWITCH, STUNNEL, CLEAR = VARIANTS = "WireGuard", Lab.APPSWITCH, "stunnel", "clear"
THROUGHPUT, NEW = CELLS = "Gbit/s", "new connections/s"
WIREGUARD, MTU, KERNEL = "WireGuard", "Tunnel's MTU", "the kernel's WireGuard"
CIPHER, WRITE_KIB = "TLS_AES_256_GCM_SHA384", 128


def transfer_seconds(settings: Settings) -> int:
    """Return the length of a stream in whole seconds, as iperf3 needs it."""
    return max(1, round(settings.stream_s))


def _row(results: Results, variant: str) -> list[str]:
    row = [variant]
    for cell in CELLS:
        row += [
            spread(results.get(CASE, cell, variant)),
            "" if variant == TUNNEL else spread(results.ratios(CASE, cell, variant, TUNNEL), 2),
        ]
    return row


def markdown(run: Run) -> str:
    """Return the section."""
    about = run.machine
    head = ["", *(words for cell in CELLS for words in (cell, f"÷ {TUNNEL}"))]
    notes = [f"The tunnel was served by **{about[WIREGUARD]}**, with an MTU of {about[MTU]}."]
    if about[WIREGUARD] != KERNEL:
        notes.append("It copies each packet through a process, so these rates do not apply to the kernel's WireGuard.")
        notes.append("Debian 13's version is several times as fast as Debian 12's, which lacks segmentation offload.")
    section = f"""
## Encryption

{made(run, "make bench WHAT=secure")}

{table(head, [_row(run.results, variant) for variant in VARIANTS])}

{" ".join(notes)}

All rows use the same two hosts of a secure cluster. *{APPSWITCH}* and plain processes (*{TUNNEL}*) use its tunnel,
whereas {about[STUNNEL]} uses TLS 1.3 outside it. The last row has no encryption. Throughput is that of one iperf3
stream, and new connections are wrk's to nginx.
"""
    return reflow(section) + "\n"
