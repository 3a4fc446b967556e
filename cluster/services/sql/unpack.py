"""Reads the text of a table's file, which may be compressed: `prices.csv.gz`."""

import lzma
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pyarrow as pa

from cluster.common.text.plain import TextError, pieces_of

_CODECS: Final = {
    ".gz": "gzip", ".gzip": "gzip", ".bz2": "bz2", ".xz": "xz", ".zst": "zstd", ".zstd": "zstd",
}  # fmt: skip


def format_suffix(path: Path) -> str:
    """Return ".csv" for `a.CSV` and for `a.csv.gz`."""
    return (Path(path.stem) if path.suffix.lower() in _CODECS else path).suffix.lower()


def unpacked_text(path: Path) -> Generator[str]:
    """Yield the text of a file in pieces. Raises `TextError`, OSError."""
    codec = _CODECS.get(path.suffix.lower())
    with path.open("rb") as file:
        if codec is None:
            yield from pieces_of(file, path)
            return
        try:
            with lzma.open(file) if codec == "xz" else pa.input_stream(file, codec) as stream:
                yield from pieces_of(stream, path)
        except (OSError, EOFError, lzma.LZMAError) as error:
            raise TextError(path, f"it cannot be unpacked as {codec} ({error})") from None
