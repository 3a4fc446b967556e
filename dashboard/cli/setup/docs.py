"""`raftdeck docs`: shows a page of the manual, which is part of every installation."""

import difflib
import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.commands import verb
from wal.common.installation import ROOT

_MANUAL: Final = ROOT / "docs"
_INDEX: Final = "README.md"
_TEXTS: Final = (".md", ".py", ".toml", ".yml", ".json", ".go")
_PICTURES: Final = (".svg", ".png")
_SAMPLES: Final = (
    "cluster/kinds/server/recipes/etcd.toml",
    "cluster/kinds/server/recipes/kafka.toml",
    "cluster/services/metrics/alerts.yml",
    "dashboard/course/durable_kv.py",
)
"""Files of the packages that the guides offer for copying."""
_PREFERRED: Final = {
    "client.py": "examples/python/client.py",
    "zookeeper.toml": "examples/zookeeper.toml",
}
"""The file that a name means if several files have it."""
_WIDTH_MAX: Final = 120
_HITS_MAX: Final = 10


def _manual_dir() -> Path:
    """Return the directory of the manual. Raises `CommandError` if the installation lacks it."""
    if not (_MANUAL / _INDEX).is_file():
        raise CommandError(Exit.UNFIT, f"the manual is not in {_MANUAL}; install raftdeck again")
    return _MANUAL


def _page_name(path: str) -> str:
    """Return the name of the page at a relative path. The README of a folder has the folder's name."""
    return path.removesuffix(".md").removesuffix("/README")


def _pages() -> dict[str, Path]:
    """Return the pages, examples and pictures by their names, such as "how-to/run"."""
    directory = _manual_dir()
    pages = {
        _page_name(path.relative_to(directory).as_posix()): path
        for path in sorted(directory.rglob("*"))
        if path.suffix in _TEXTS + _PICTURES
    }
    samples = {name: ROOT / name for name in _SAMPLES}
    return {**pages, **samples, "CHANGELOG": directory.parent / "CHANGELOG.md"}


class _NoPageError(CommandError):
    """The manual has no page with the requested name."""

    def __init__(self, page: str, advice: str, *, was_searched: bool = False) -> None:
        """`advice` says what to try instead. `was_searched` means that a full-text search has also failed."""
        search = ", and a search finds nothing" if was_searched else ""
        super().__init__(Exit.USAGE, f"the manual has no page {page!r}{search}; {advice}")
        self.advice = advice


def _find_page(page: str) -> Path:
    """Return the file of the page that the user means. Raises `CommandError` if none or several match.

    `page` is a name with or without its folder ("how-to/run", "run"), a path from a help text ("docs/how-to/run.md"),
    or the target of a link ("../run.md#section").
    """
    pages = _pages()
    path = page.partition("#")[0].strip("./").removeprefix("docs/")
    wanted = _page_name(path)
    # `_PREFERRED` resolves a file name that several examples have. An example that is given with its folder is
    # not ambiguous, so it keeps the folder and does not match there.
    short_name = wanted if Path(wanted).suffix else Path(wanted).name
    wanted = _PREFERRED.get(short_name.lower(), wanted)
    matches = [name for name in pages if wanted.lower() in (name.lower(), Path(name).name.lower())]
    if not matches:  # the name may be that of a folder without a README
        matches = [name for name in pages if name.startswith(f"{wanted}/")]
    if len(matches) == 1:
        return pages[matches[0]]
    if matches:
        raise CommandError(Exit.USAGE, f"{page!r} is ambiguous; choose from: {', '.join(matches)}")
    similar = difflib.get_close_matches(Path(wanted).name, {Path(name).name for name in pages})
    advice = (
        f"did you mean: {' or '.join(similar)}" if similar else "for the index, run: raftdeck docs"
    )
    raise _NoPageError(page, advice)


def _search(words: Sequence[str]) -> str:
    """Return a listing of the best pages that contain all `words`; an empty string if there are none."""
    from dashboard.cli.setup.manual_search import lines_of, search

    hits = search(words, _pages())
    if not hits:
        return ""
    width = shutil.get_terminal_size().columns
    entries = [lines_of(hit, width) for hit in hits[:_HITS_MAX]]
    footer = f"To read one: raftdeck docs {hits[0].page}"
    if len(hits) > len(entries):
        footer = f"{len(entries)} of {len(hits)} pages with these words. {footer}"
    return "\n".join([*entries, footer])


def _render(file: Path) -> str:
    """Return the text of a file. Markdown is laid out for a terminal.

    A pipe gets the file unchanged, so that the user can save an example.
    """
    if file.suffix in _PICTURES:
        raise CommandError(Exit.USAGE, f"{file.name} is a picture; open this file: {file}")
    text = file.read_text("utf-8").removesuffix("\n")
    if file.suffix != ".md" or not sys.stdout.isatty():
        return text
    from dashboard.cli.setup.page_layout import laid_out

    pages = _pages()

    def name_of(target: str) -> str:
        """Return the name under which `raftdeck docs` shows the target of a link."""
        path = os.path.relpath(file.parent / target, _manual_dir())
        name = _page_name(path.lstrip("./"))
        is_outside_manual = path.startswith("..") and name not in pages
        return f"{name} in the source" if is_outside_manual else name

    width = min(shutil.get_terminal_size().columns, _WIDTH_MAX)
    return laid_out(text, name_of, width)


def _complete(_context: click.Context, _parameter: click.Parameter, prefix: str) -> list[str]:
    """Return the page names, with and without their folder, that the shell offers for `prefix`."""
    names = {spelling for name in _pages() for spelling in (name, Path(name).name)}
    return sorted(name for name in names if name.startswith(prefix))


@verb(
    "docs",
    example="raftdeck docs tutorial\n"
    "raftdeck docs docs/how-to/run.md\n"
    "raftdeck docs group commit\n"
    "raftdeck docs --path    # open it in an editor to see the pictures",
)
@click.argument("words", nargs=-1, metavar="[PAGE | WORDS...]", shell_complete=_complete)
@click.option("--path", is_flag=True, help="Print where the page is, or without PAGE, the manual.")
def docs(words: tuple[str, ...], path: bool) -> None:
    """Show a page of the manual or an example file, or search the manual.

    Without PAGE, show the index. If no page has that name, list the pages with a section that has all WORDS.
    """
    page = " ".join(words).strip()
    if path:
        click.echo(_find_page(page) if page else _manual_dir())
        return
    try:
        click.echo_via_pager(_render(_find_page(page or _INDEX)))
    except _NoPageError as error:
        # A mistyped `raftdeck docs FILE > FILE` must fail, and not save a list of pages.
        if page.endswith(_TEXTS + _PICTURES):
            raise
        listing = _search(page.split())
        if not listing:
            raise _NoPageError(page, error.advice, was_searched=True) from None
        click.echo(listing)
