"""Warns of a Gradle project whose copies share Gradle's home folder.

Gradle keeps its locks there until another build asks for them over localhost. Each copy has its own localhost, so that
request never arrives, and the other build fails after a minute.
"""

import os
import re
from collections.abc import Mapping

from appswitch.app.file.document import EXTERNAL
from appswitch.app.plan import Part, Plan
from appswitch.model.sandbox.layout import contains

_HOME_VARIABLE = "GRADLE_USER_HOME"
_SUGGESTED_HOME = ".gradle/home"
_PROJECT_FILES = ("gradlew", "build.gradle", "build.gradle.kts", "settings.gradle", "settings.gradle.kts")
_GRADLE_COMMAND = re.compile(r"(?<![\w.-])gradlew?(?![\w./-])")
_HOME_IN_COMMAND = re.compile(rf"{_HOME_VARIABLE}=|gradle[-.]user[-.]home|gradle[^;&|]{{0,500}} -g")


def shared_home_warning(plan: Plan, shell: Mapping[str, str]) -> str | None:
    """Return a warning with the line to add, unless the application has no Gradle project or gives it a home."""
    if plan.sandbox:  # it has a private home folder
        return None
    parts = [part for part in plan.parts.values() if part.kind != EXTERNAL]
    # Any part in a project's folder may start Gradle from a script, so one that sets the home counts for the others.
    configured = {part.folder for part in parts if _has_own_home(plan, part, shell)}
    for part in parts:
        runs_gradle = _GRADLE_COMMAND.search(" ".join(part.command))
        may_run_gradle = part.folder not in configured and _is_project(part.folder)
        if (runs_gradle or may_run_gradle) and not _has_own_home(plan, part, shell):
            return (
                f"while Gradle runs in {plan.name}, your other Gradle builds will time out at its locks: add "
                f"{_setting(plan, part)}. To keep your Gradle settings, see docs/guides/worktrees.md"
            )
    return None


def _is_project(folder: str) -> bool:
    return any(os.path.exists(os.path.join(folder, name)) for name in _PROJECT_FILES)


def _has_own_home(plan: Plan, part: Part, shell: Mapping[str, str]) -> bool:
    """Return whether a part sets Gradle's home. The shell's value is shared, unless it is inside the application."""
    if part.env.get(_HOME_VARIABLE) or _HOME_IN_COMMAND.search(" ".join(part.command)):
        return True
    home = shell.get(_HOME_VARIABLE, "")
    return bool(home) and contains(os.path.dirname(plan.file), os.path.normpath(os.path.join(part.folder, home)))


def _setting(plan: Plan, part: Part) -> str:
    """Return the line that sets a part's home, and where it belongs."""
    include, is_included, _ = part.key.partition("/")
    if is_included:
        return f'`{_HOME_VARIABLE} = "{_SUGGESTED_HOME}"` to [{include}.env]'
    if plan.command:
        return f"`{_HOME_VARIABLE}={_SUGGESTED_HOME}` before the command"
    if part.is_from_procfile:
        return f"`{_HOME_VARIABLE}={_SUGGESTED_HOME}` to .env"
    return f'`{_HOME_VARIABLE} = "{_SUGGESTED_HOME}"` to [env]'
