"""Each command of the worktree guide's paragraph for AGENTS.md does what the paragraph says."""

import re
from collections.abc import Callable

import pytest

from external.programs.pages import ROOT, as_readers, follow
from support.needs import need

__all__ = ["follow"]

pytestmark = [as_readers, pytest.mark.slow]

_GUIDE = (ROOT / "docs/guides/worktrees.md").read_text()
[PARAGRAPH] = re.findall(r"(?ms)^```markdown\n(.*?)^```$", _GUIDE)
#: The commands in the paragraph's order, with what follows each to show its effect.
CHECKS = {
    "appswitch app up -d": "# prints http://fix-notes.localhost:8000",
    "appswitch app ps": "# prints ready",
    "appswitch app run -- npm test": "# prints fix",
    "appswitch app logs --tail 50": "# prints GET /",
    "appswitch app restart": "# prints http://fix-notes.localhost:8000",
    "appswitch app down": "&& ! curl -sf http://fix-notes.localhost:8000 && curl -sf http://notes.localhost:8000",
}


def test_the_paragraph_for_agents_works(follow: Callable[[list[str]], list[str]]) -> None:
    need("git")
    assert re.findall(r"`(appswitch [^`]*)`", PARAGRAPH) == list(CHECKS)
    npm = "[ $1 = test ] && exec curl -sS localhost:8000; basename $PWD >index.html; exec python3 -m http.server 8000"
    follow(
        [
            'mkdir -p ~/scripts && PATH="$HOME/scripts:$PATH"',
            f"printf '#!/bin/sh\\n%s\\n' '{npm}' >~/scripts/npm",
            "chmod +x ~/scripts/npm && mkdir notes && cd notes && git init -q && git commit -qm Start --allow-empty",
            "appswitch app up -d -- npm run dev && git worktree add ../fix && cd ../fix",
            *(f"{command} {check}" for command, check in CHECKS.items()),
            "cd ../notes && appswitch app down && appswitch down",
        ]
    )
