"""Turns the README, the changelog and docs/ into a static site with Sphinx. `scripts/docs` runs it.

The pages stay plain Markdown, as GitHub and `raftdeck docs` show them. What Sphinx needs beyond that is added while it
reads them: the sidebar, with the sections of the manual's index, and a page for each link to a folder.
"""

import os
import re
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from sphinx.application import Sphinx

from cluster.common.release import VERSION

FRONT: Final = "README"
INDEX: Final = "docs/README"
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
            root,
            None,
            fresh,
            Path(scratch, "trees"),
            "html",
            dict(SETTINGS),
            status=None,
            warningiserror=True,
        )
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
        text += "".join(_sidebar(title, names) for title, names in _sections(root))
    elif folder.count("/") > 1 and name == (pages := _pages(root, folder))[0]:
        # The pages of a folder such as docs/reference/python hang below its first page.
        text += _sidebar("", pages[1:])
    source[0] = text


def _pages(root: Path, folder: str) -> list[str]:
    """Return the names of a folder's pages, its README first."""
    stems = sorted(
        (page.stem for page in (root / folder).glob("*.md")), key=lambda x: (x != FRONT, x)
    )
    return [f"{folder}/{stem}" for stem in stems]


def _sections(root: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield the title and pages of each section of the index. A page belongs to the first section that links it."""
    yield "", [INDEX]
    seen = {FRONT, INDEX}
    for section in (root / f"{INDEX}.md").read_text("utf-8").split("\n## ")[1:]:
        names = []
        for link in _LINK.finditer(section):
            place = os.path.normpath(f"docs/{link['target']}")
            name = next(iter(_pages(root, place)), place.removesuffix(".md"))
            if name not in seen:
                seen.add(name)
                names.append(name)
        yield section.partition("\n")[0], names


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
        sys.exit("the site was not written; fix the pages that are named above")
    print(site / "index.html")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
