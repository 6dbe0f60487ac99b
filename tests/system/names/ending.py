"""What the tests of the names of ended programs share."""

from support.program import wait_until

REFUSED = "ECONNREFUSED"


def held(switch):
    """Return the names of ended programs that a switch lists, or their addresses if they had none."""
    rows = switch.ask("reservations")["reservations"]
    return {row["name"] or row["address"] for row in rows if row["expires_in"] is not None}


def await_held(switch, *wanted):
    wait_until(lambda: held(switch) == set(wanted), lambda: f"{wanted}, not {held(switch)}")


def await_refused(actor, target):
    """Wait until a connect is refused. The routes of the kernel generator follow the table with a delay."""
    code = f"reaches('{target}')"
    wait_until(lambda: actor(code) == REFUSED, lambda: f"a refusal of {target}, not {actor(code)}: {actor.program}", 5)


def look_up(actor, name):
    """Return the first address of a name below our domain, or None if it is unknown."""
    actor(f"try: found = getaddrinfo('{name}.appswitch.', 80)[0][4][0]\nexcept gaierror: found = None")
    return actor("found")


def run_to_end(switch, name=None, **keywords):
    switch.check(["true"], name=name, status=0, **keywords)
