"""The kinds of files that commands write: who may read each, and which existing file it may replace."""

from dataclasses import dataclass
from typing import Final, Literal

PRIVATE: Final = 0o600
_PUBLIC: Final = 0o666


@dataclass(frozen=True, slots=True)
class OutputKind:
    """What `cluster.common.files.output_files` must know about a file."""

    name: str
    """With its article, for messages."""
    begins: bytes | None = None
    """A pattern for the beginning of every file of this kind. Others are refused; with None, all are."""
    keeps: Literal["none", "unmarked", "all"] = "none"
    """Which replaced files stay as `FILE.~1~`. "unmarked" is for formats that other programs write too."""
    mode: int = PRIVATE
    """Of a new file, before the umask."""
    makes_directory: bool = False


BACKUP: Final = OutputKind("a backup")
BUNDLE: Final = OutputKind("a bundle")
VALUE: Final = OutputKind("a value")
SOURCE: Final = OutputKind("source code", mode=_PUBLIC)
SCRIPT: Final = OutputKind("a script", mode=_PUBLIC | 0o100)
EXPORT: Final = OutputKind("an export", b"", "all")
HISTORY: Final = OutputKind("a history", rb'\{"schema": "raftdeck\.history/')
JUNIT: Final = OutputKind(
    "a JUnit report", rb'(<[^>]*>\s*){,2}<testsuite [^>]*name="raftdeck"', makes_directory=True
)
_PAGE: Final = rb"<!doctype html>.*:root \{ color-scheme: light dark; --back:"
REPORT: Final = OutputKind("a report", _PAGE)
BENCH_REPORT: Final = OutputKind("a report", _PAGE, mode=_PUBLIC)
CHART: Final = OutputKind("a chart", rb"\s*<svg ", "unmarked", _PUBLIC)
CLAIM_RESULTS: Final = OutputKind(
    "a file of results", rb'\s*\{.*"raftdeck\.claim-results/', mode=_PUBLIC
)
CLAIMS_PAGE: Final = OutputKind(
    "a page of claims", rb"# The claims of the source documents\n", mode=_PUBLIC
)
CAMPAIGN: Final = OutputKind("a file of a campaign", rb"\s*\{")
"""A corpus or a progress file. A campaign reads it first, and refuses another schema."""
HISTORY_EXPORTS: Final = {
    "jsonl": HISTORY,
    "edn": OutputKind("an exported history", rb"\{:index 0, :time ", "unmarked"),
    "elle": OutputKind("an exported history", rb'\[(\{"index": 0, "time": |\])', "unmarked"),
    "porcupine": OutputKind("an exported history", rb'\{"ClientId": 0, "Input": ', "unmarked"),
}
_RESULTS: Final = {"csv": rb'"', "json": rb'\{"', "parquet": rb"PAR1"}


def query_result(form: str) -> OutputKind:
    """Return the kind of a result of `raftdeck sql` in a format. A table or a chart may be any text."""
    return OutputKind("a query result", _RESULTS.get(form, rb"[^\0]*\Z"), "unmarked")
