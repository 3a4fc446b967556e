"""Turns the README, the changelog and docs/ into a static site with Sphinx. `scripts/docs` runs it.

The pages stay plain Markdown, as GitHub and `raftdeck docs` show them. What Sphinx needs beyond that is added while it
reads them: the sidebar, in the order of the manual's index, and a page for each link to a folder.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from sphinx.application import Sphinx

from cluster.system.release import VERSION

FRONT: Final = "README"
INDEX: Final = "docs/README"
SECTIONS: Final = {
    "docs": "",
    "docs/how-to": "How-to guides",
    "docs/explanation": "Explanation",
    "docs/reference": "Reference",
    "docs/contributing": "Contributing",
}
"""The folders of the sidebar. The pages of a deeper folder hang below its first page."""
APPENDIX: Final = ("docs/glossary", "CHANGELOG")
"""These end the reference, so that the first guides follow the tutorial."""
SETTINGS: Final = {
    "project": "raftdeck",
    "release": VERSION,
    "extensions": ["myst_parser"],
    "root_doc": FRONT,
    "include_patterns": ["README.md", "CHANGELOG.md", "docs/**.md"],
    "myst_heading_anchors": 6,
    "highlight_language": "text",
    "smartquotes": False,  # they would turn the dashes of a flag into one
    "suppress_warnings": ["misc.highlighting_failure"],  # an example may leave out a part: …
    "html_theme": "furo",
    "html_title": f"raftdeck {VERSION}",
    "html_show_copyright": False,
    "html_show_sourcelink": False,
    "html_use_index": False,
}
_LINK: Final = re.compile(r"\[(?P<text>[^][]*)\]\((?P<target>[^)\s:#]+)(#[^)]*)?\)")


def build(root: Path, site: Path) -> bool:
    """Write the site of the checkout at `root`, and return whether there was no warning."""
    with tempfile.TemporaryDirectory(prefix="raftdeck-site-") as scratch:
        fresh = Path(scratch, "site")
        app = Sphinx(
            root, None, fresh, Path(scratch, "trees"), "html", dict(SETTINGS),
            status=None, warningiserror=True,
        )  # fmt: skip
        app.connect("source-read", _adapt)
        app.build()
        if app.statuscode:
            return False
        shutil.copyfile(fresh / f"{FRONT}.html", fresh / "index.html")
        shutil.copytree(fresh, site, dirs_exist_ok=True)
    return True


def _adapt(app: Sphinx, name: str, source: list[str]) -> None:
    root, folder = Path(app.srcdir), os.path.dirname(name)

    def without_folder(link: re.Match[str]) -> str:
        place = os.path.normpath(os.path.join(folder, link["target"]))
        if not (root / place).is_dir():
            return link[0]
        if pages := _pages(root, place):
            return f"[{link['text']}](/{pages[0]}.md)"
        return f"{link['text']} (`{place}/` in the source)"

    text = _LINK.sub(without_folder, source[0]).replace("```pyi\n", "```python\n")
    if name == FRONT:
        text += "".join(_sidebar(title, _section(root, x)) for x, title in SECTIONS.items())
    elif folder and folder not in SECTIONS and name == (pages := _pages(root, folder))[0]:
        text += _sidebar("", pages[1:])
    source[0] = text


def _pages(root: Path, folder: str) -> list[str]:
    """Return the names of a folder's pages, its README first."""
    stems = sorted(
        (page.stem for page in (root / folder).glob("*.md")), key=lambda x: (x != FRONT, x)
    )
    return [f"{folder}/{stem}" for stem in stems]


def _section(root: Path, folder: str) -> list[str]:
    """Return the entries of a section, in the order in which the index names them."""
    links = _LINK.finditer((root / f"{INDEX}.md").read_text("utf-8"))
    order = [INDEX, *(f"docs/{link['target'].removesuffix('.md')}" for link in links)]
    names = sorted(_pages(root, folder), key=lambda x: order.index(x) if x in order else len(order))
    below = (f"{folder}/{path.name}" for path in sorted((root / folder).glob("*/")))
    names += [page for x in below if x not in SECTIONS for page in _pages(root, x)[:1]]
    if folder == "docs/reference":
        return [*names, *(name for name in APPENDIX if (root / f"{name}.md").exists())]
    return [name for name in names if name not in APPENDIX]


def _sidebar(title: str, names: Iterable[str]) -> str:
    lines = [":hidden:", *([f":caption: {title}"] if title else []), *(f"/{x}" for x in names)]
    return "\n```{toctree}\n" + "\n".join(lines) + "\n```\n"


def main(site: Path) -> None:
    """Build the site of the current directory, and print its first page."""
    if (
        site.exists()
        and not (site / "searchindex.js").exists()
        and (site.is_file() or any(site.iterdir()))
    ):
        sys.exit(
            f"{site} holds something else; name an empty directory, or one with an earlier site"
        )
    if not build(Path.cwd(), site):
        sys.exit("the site was not written; mend the pages that are named above")
    print(site / "index.html")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
