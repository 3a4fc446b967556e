"""The kinds of files that commands write: who may read each, and what happens to an existing file."""

from dataclasses import dataclass
from typing import Final, Literal

PRIVATE: Final = 0o600
_PUBLIC: Final = 0o666


@dataclass(frozen=True, slots=True)
class OutputKind:
    """What `cluster.common.files.output_files` must know about a file."""

    if_exists: Literal["back up", "refuse", "update"] = "back up"
    """A command may "update" only a file that it has read first, and whose content it carries over."""
    mode: int = PRIVATE
    """Of a new file, before the umask."""
    makes_directory: bool = False


EXPORT: Final = OutputKind()
HISTORY: Final = OutputKind()
QUERY_RESULT: Final = OutputKind()
REPORT: Final = OutputKind()
JUNIT: Final = OutputKind(makes_directory=True)
BENCH_REPORT: Final = OutputKind(mode=_PUBLIC)
CHART: Final = OutputKind(mode=_PUBLIC)
CLAIMS_PAGE: Final = OutputKind(mode=_PUBLIC)

BACKUP: Final = OutputKind("refuse")
BUNDLE: Final = OutputKind("refuse")
VALUE: Final = OutputKind("refuse")
SOURCE: Final = OutputKind("refuse", mode=_PUBLIC)
SCRIPT: Final = OutputKind("refuse", mode=_PUBLIC | 0o100)

CLAIM_RESULTS: Final = OutputKind("update", mode=_PUBLIC)
CAMPAIGN: Final = OutputKind("update")
"""A corpus or a progress file. A campaign reads it first, and refuses another schema."""
