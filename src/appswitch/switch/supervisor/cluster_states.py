"""The states of `cluster.Cluster`: the change that is in progress, what a join requires, and the router's progress."""

from enum import Enum, auto


class MembershipPhase(Enum):
    """The change of this host's membership that is in progress."""

    #: There is none. The host may be a member or not.
    IDLE = auto()
    #: The host joins with a membership that it already has, as after a reboot.
    JOINING = auto()
    #: The host joins with a new or changed membership. If that cannot be saved, the join is undone by LEAVING.
    JOINING_UNSAVED = auto()
    #: The router was told to leave the cluster. Its exit completes the leave.
    LEAVING = auto()
    #: The router has reported an error while LEAVING, which the client has got. Its exit still completes the leave.
    LEAVING_AFTER_ERROR = auto()

    @property
    def is_joining(self) -> bool:
        return self in (MembershipPhase.JOINING, MembershipPhase.JOINING_UNSAVED)

    @property
    def is_leaving(self) -> bool:
        return self in (MembershipPhase.LEAVING, MembershipPhase.LEAVING_AFTER_ERROR)

    @property
    def is_pending(self) -> bool:
        """Whether the result of a join or a leave is still to be reported."""
        return self.is_joining or self is MembershipPhase.LEAVING


class JoinMode(Enum):
    """What a pending join requires of the seeds."""

    #: Nothing is required: the host creates the cluster, or contacts the seeds after its start.
    BACKGROUND = auto()
    #: A seed must accept this host.
    JOIN = auto()
    #: No seed may refuse this host, which was a member before. The join succeeds even if none answers.
    REJOIN = auto()
    #: The host has enrolled again, so its next router starts as that of a new switch does. BACKGROUND follows.
    REENROLLED = auto()

    @property
    def must_join(self) -> bool:
        """Whether the router asks the seeds as part of its start, so that its exit fails a pending join."""
        return self in (JoinMode.JOIN, JoinMode.REJOIN)


class RouterState(Enum):
    """How far the current router process has come."""

    STOPPED = auto()
    STARTING = auto()
    #: It has completed its start.
    READY = auto()
