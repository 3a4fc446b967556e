"""Reads and writes corpus and progress files. Those of version 1 are converted, and never overwritten.

Version 2 has more faults and marks, and calls the mark RESTED by its present name. A campaign that is given
`night.json` of version 1 continues in `night.v2.json`, and so do later campaigns with the same file.
"""

import logging
import os
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import CAMPAIGN
from cluster.common.text.plain import TextError, read_json
from node.formats import NewerFormatError, check_format

VERSION: Final = 2
_FORMER_MARKS: Final = {"RESTED": "QUIESCENT"}
_FILE_BYTES_MAX: Final = 1 << 30
"""A campaign of a hundred million seeds lists four million finished chunks, in 40 MB."""
_log: Final = logging.getLogger(__name__)


def read_document(path: Path, schema: str, refusal: type[ValueError]) -> Any:
    """Return the content of a file, converted to `schema`.

    Raises `refusal`, OSError, and LookupError, TypeError or AttributeError for malformed content.
    """
    family = schema.rpartition("/")[0]
    try:
        document = read_json(path, limit=_FILE_BYTES_MAX)
        found, _, version = str(document["schema"]).rpartition("/")
        if found != family or not version.isdecimal() or not int(version):
            raise refusal(f"{path}: unsupported schema {document['schema']!r}; expected {schema}")
        check_format(path, int(version), VERSION)
    except (TextError, NewerFormatError) as error:
        raise refusal(str(error)) from None
    if int(version) == VERSION:
        return document
    if _converted(path).exists():
        return read_document(_converted(path), schema, refusal)
    for part in document.get("seeds", [document]):  # a corpus has a coverage for each seed
        part["marks"] = {_FORMER_MARKS.get(name, name): n for name, n in part["marks"].items()}
    return document


def write_document(path: Path, text: str) -> None:
    """Replace a file, or its conversion if it has version 1. Raises `CommandError`."""
    if not _has_version_1(path):
        write_output(path, CAMPAIGN, text)
    elif not os.access(path.parent, os.W_OK, effective_ids=True):
        _warn(f"{path} is in a read-only place, so this run is not saved; to save it, give a copy")
    else:
        write_document(_converted(path), text)
        _warn(f"{path} has version 1 and is not changed; new data is saved in {_converted(path)}")


def _converted(path: Path) -> Path:
    return path.with_name(f"{path.stem}.v{VERSION}{path.suffix}")


def _has_version_1(path: Path) -> bool:
    try:
        return path.is_file() and read_json(path, limit=_FILE_BYTES_MAX)["schema"].endswith("/1")
    except TextError, LookupError, TypeError, AttributeError:
        return False


@lru_cache(maxsize=16)
def _warn(words: str) -> None:
    """Warn once, although a campaign saves every second."""
    _log.warning("warning: %s", words)
