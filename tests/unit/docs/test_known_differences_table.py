"""Neither the manual nor the tests that compare with native sockets omit a difference that the other knows."""

import ast
import re
from pathlib import Path

import difference_reference

from system.differential import known
from system.differential.shown import SHOWN

REFERENCE = difference_reference.PAGE.parent
PLAYER = known.TABLE.with_name("player")
SCENES = known.TABLE.parents[1] / "trap/scenes"
MAIN_PAGE = "differences.md"


def words(text: str) -> str:
    """Return the text without its line breaks and the borders of its tables."""
    return " ".join(text.replace("|", " ").split())


def sections(page: str) -> dict[str, str]:
    """Return the text below each of a page's subheadings, by the link that leads there."""
    parts = re.split(r"^##+ (.*)$", (REFERENCE / page).read_text(), flags=re.MULTILINE)
    anchors = [re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in parts[1::2]]
    return {f"{page}#{anchor}": text for anchor, text in zip(anchors, parts[2::2], strict=True)}


def scenes_in(path: Path) -> set[str]:
    functions = (node for node in ast.parse(path.read_text()).body if isinstance(node, ast.FunctionDef))
    return {function.name for function in functions if "scene" in map(ast.unparse, function.decorator_list)}


def test_the_appendix_is_up_to_date():
    assert difference_reference.PAGE.read_text() == difference_reference.render(), "run `make generate`"


def test_each_difference_has_a_name_of_its_own():
    assert len({difference.name for difference in known.DIFFERENCES}) == len(known.DIFFERENCES)


def test_the_manual_has_each_symptom_and_remedy():
    for difference in known.DIFFERENCES:
        if difference.common:
            text = sections(difference.common.partition("#")[0])[difference.common]
        else:
            text = difference_reference.PAGE.read_text()
        assert difference.symptom, difference.name
        assert words(difference.symptom) in words(text), difference.name
        assert words(difference.remedy) in words(text), difference.name


def test_the_table_has_each_section_and_each_item_of_the_main_page():
    for link, text in sections(MAIN_PAGE).items():
        symptoms = [words(difference.symptom) for difference in known.DIFFERENCES if difference.common == link]
        assert symptoms, f"add the difference of {link} to known.toml"
        for item in re.findall(r"^- .*(?:\n  .*)*", text, flags=re.MULTILINE):
            assert any(symptom in words(item) for symptom in symptoms), f"add this to known.toml: {item}"


def test_the_player_leaves_out_exactly_the_differences_that_have_lanes():
    source = "".join(path.read_text() for path in PLAYER.glob("*.py"))
    assert set(re.findall(r'\.(?:differs|without)\(\s*"(\w+)"', source)) == known.LANES.keys()


def test_a_program_shows_each_difference_that_the_player_leaves_out():
    assert SHOWN.keys() == known.LANES.keys()


def test_the_table_has_exactly_the_scenes_that_show_a_difference():
    assert scenes_in(SCENES / "differences.py") == known.SCENES
