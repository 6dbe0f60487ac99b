"""The first steps of `appswitch app`, which need no switch."""

from appswitch.app.copy import planning
from appswitch.app.copy.locate import Locator
from appswitch.cli.commands.app import arguments


def plan_for_up(values):
    """Return the plan of `up`, and store its sandbox."""
    copy = Locator(arguments.parse(values)).default_copy(is_up=True)
    plan = planning.load(copy)
    copy.confiner.save(plan.name)
    return plan


def plan_in_use(values):
    return planning.load(Locator(arguments.parse(values)).copy_in_use())
