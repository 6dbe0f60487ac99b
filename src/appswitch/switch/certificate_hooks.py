"""The interface through which a secure cluster keeps a host's keys and certificate in step with its membership.

supervisor/cluster.py calls this as the host joins and leaves.
"""


class CertificateHooks:
    """The implementation for a cluster with a shared key, whose hosts store nothing but their membership."""

    def __init__(self, membership_path: str) -> None:
        self._membership_path = membership_path

    def commit_join(self) -> None:
        """Keep the certificate that a join has obtained, once the membership is saved. May raise SwitchError."""

    def discard_join(self) -> None:
        """Delete the certificate of a join that was undone, but not an earlier one. May raise SwitchError."""

    def check_removable(self) -> None:
        """Raise SwitchError if other members depend on this host's keys. Called for `leave` without --force."""

    def advice_on_leaving(self) -> str:
        """Return what the user must do if the others do not learn of a `leave`, or "". Called before it begins."""
        return ""

    def remove(self) -> bool:
        """Delete the certificate at the end of a `leave`, and return whether there was one. May raise SwitchError."""
        return False

    def remove_tunnel(self) -> None:
        """Remove the host's tunnel device, after the router has exited for good."""
