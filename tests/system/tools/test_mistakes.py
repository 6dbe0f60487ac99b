"""tools/mistakes.toml quotes the source, and one outdated quotation stops the whole tool."""

import tomllib

import mistakes
import pytest

pytestmark = pytest.mark.slow


@pytest.mark.extended
def test_every_listed_mistake_still_matches_the_source_and_has_tests() -> None:
    plan = tomllib.loads((mistakes.ROOT / "tools/mistakes.toml").read_text())
    files = {words.partition(" ")[0] for mistake in mistakes.draw(plan, 1) for words in mistake.tests}
    assert [file for file in files if not (mistakes.ROOT / f"tests/{file}.py").exists()] == []
