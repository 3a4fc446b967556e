"""What the files of a directory hold, in the form that the default rule compares. Names play no part in it."""

import bz2
import gzip
import hashlib
import lzma
import os
import stat
import zlib
from collections.abc import Callable, Iterable, Iterator
from io import BufferedIOBase
from pathlib import Path
from typing import Final, NamedTuple

from cluster.external.tracer import tree

_UNPACKED_BYTES_MAX: Final = 256 << 20
"""A compressed file that holds more is like one of an unknown format."""
_ZERO_RUN: Final = bytes(16)
_DECOMPRESSORS: Final[dict[bytes, Callable[[Path], BufferedIOBase]]] = {
    b"\x1f\x8b": gzip.GzipFile,
    b"BZh": bz2.BZ2File,
    b"\xfd7zXZ\0": lzma.LZMAFile,
}
"""By the first bytes of a file."""


class Content(NamedTuple):
    """What a file or a symbolic link holds."""

    size: int
    digest: bytes
    zeros: int = 0
    """The bytes in runs of zeros, which is how lost writes look in a file of the right size."""
    header: bytes = b""
    """The digest that a file would have with only the first line of this one."""
    unpacked: Content | None = None
    """What a complete compressed file holds."""

    @property
    def plain(self) -> Content:
        """Equal for a file and its compressed copies."""
        return self.unpacked or self

    @property
    def length(self) -> int:
        """The bytes that have certainly been written."""
        return self.size - self.zeros


def contents(
    top: Path, is_disposable: Callable[[str], bool] = lambda _: False
) -> dict[str, Content]:
    """Return the files and symbolic links below a directory, by their relative names."""
    found = {}
    for path, status in tree.walk(top):
        if is_disposable(name := str(path.relative_to(top))):
            continue
        if stat.S_ISLNK(status.st_mode):
            found[name] = Content(status.st_size, b"link to " + os.fsencode(path.readlink()))
        elif stat.S_ISREG(status.st_mode):
            found[name] = _summary(tree.content(path))._replace(unpacked=_unpacked(path))
    return found


def is_extended(old: Path, new: Path) -> bool:
    """Tell whether a regular file begins with all bytes of another one."""
    if not (old.is_file(follow_symlinks=False) and new.is_file(follow_symlinks=False)):
        return False
    with (
        tree.permitted(old, os.R_OK),
        tree.permitted(new, os.R_OK),
        old.open("rb") as first,
        new.open("rb") as second,
    ):
        while block := first.read(tree.BLOCK_BYTES):
            if second.read(len(block)) != block:
                return False
    return True


def _summary(blocks: Iterable[tuple[int, bytes]]) -> Content:
    """`blocks` are as from `tree.content`, so the last one gives the size."""
    digest = hashlib.sha256()
    header = b""
    at = length = 0
    for at, block in blocks:
        digest.update(b"%d bytes at %d:" % (len(block), at))
        digest.update(block)
        length += len(block) - len(_ZERO_RUN) * block.count(_ZERO_RUN)
        if at == 0 and 0 < (end := block.find(b"\n") + 1) < len(block):
            header = _summary([(0, block[:end]), (end, b"")]).digest
    return Content(at, digest.digest(), at - length, header)


def _unpacked(path: Path) -> Content | None:
    with tree.permitted(path, os.R_OK):
        with path.open("rb") as file:
            start = file.read(max(map(len, _DECOMPRESSORS)))
        for magic, decompressor in _DECOMPRESSORS.items():
            if start.startswith(magic):
                try:
                    with decompressor(path) as stream:
                        return _summary(_blocks(stream))
                except OSError, EOFError, OverflowError, zlib.error, lzma.LZMAError:
                    return None  # it is damaged, or too large
    return None


def _blocks(stream: BufferedIOBase) -> Iterator[tuple[int, bytes]]:
    at = 0
    while block := stream.read(tree.BLOCK_BYTES):
        if at >= _UNPACKED_BYTES_MAX:
            raise OverflowError
        if block.strip(b"\0"):
            yield at, block
        at += len(block)
    yield at, b""
