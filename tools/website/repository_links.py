"""A Markdown extension that shows each link to a file outside docs/ as that file's path.

Such a link works in a repository browser, but the site has only the files of docs/.
"""

import posixpath
import re

from markdown import Extension, Markdown
from markdown.preprocessors import Preprocessor
from zensical.extensions.context import ContextPreprocessor

_UPWARD_LINK = re.compile(r"\[([^\]]+)\]\((\.\./[^)#]+)[^)]*\)")
_AFTER_CODE_BLOCKS = 20  # a priority: fenced blocks are set aside at 25, and lower numbers run later


def without_repository_links(text: str, page: str) -> str:
    """Replace the links that lead out of docs/ in `text`. `page` is the path of its file below docs/."""

    def replace(link: re.Match[str]) -> str:
        label, target = link.groups()
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), target))
        if path.startswith("docs/"):
            return link[0]
        return f"`{path}`" if label.strip("`") in path else f"{label} (`{path}`)"

    return _UPWARD_LINK.sub(replace, text)


class RepositoryLinkPreprocessor(Preprocessor):
    def run(self, lines: list[str]) -> list[str]:
        page = ContextPreprocessor.from_markdown(self.md).page
        return without_repository_links("\n".join(lines), page.path).split("\n")


class RepositoryLinkExtension(Extension):
    def extendMarkdown(self, md: Markdown) -> None:
        md.preprocessors.register(RepositoryLinkPreprocessor(md), "repository_links", _AFTER_CODE_BLOCKS)


def makeExtension() -> Extension:
    """Return the extension. Python-Markdown looks for a function of this name."""
    return RepositoryLinkExtension()
