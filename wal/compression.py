"""Compresses and restores the bodies of batches, with limits for untrusted input.

A record whose header names a codec (the low four bits of its flags) has the body

    0  4  plain_len   u32, bytes of the body as it was
    4  …  block       lz4: one raw block · zstd: one frame that states its content size

The header's count describes the plain body. Both CRCs of a frame cover the stored bytes, so a record is the
same on the wire, in every log and in memory.

A body that would not shrink by an eighth is stored uncompressed. For a long body, samples show that at a
fraction of the cost. lz4 is an optional extra, and zstd an optional part of Python's standard library. If a
codec is missing, a compressed record raises an error that says how to get it.

`plain_len` is not trusted. It is checked against the caller's limit before any memory is allocated, and
against the length of the result afterwards.
"""

from collections.abc import Callable
from enum import IntEnum
from functools import cache
from importlib import import_module
from struct import Struct
from typing import Final, NamedTuple

from wal.arguments import as_bytes
from wal.common.extras import install_hint
from wal.errors import FrameError, OtherFormatError

Buffer = bytes | bytearray | memoryview  # as in `wal.frame`, which would load the checksums


BODY_BYTES_MIN: Final = 256
"""A shorter body is stored uncompressed, because the saving would be smaller than a frame's header."""
SAVED_SHARE_MIN: Final = 8
"""A body is stored compressed only if it shrinks by an eighth. Otherwise every reader would pay for
decompression, for almost no benefit on the disk."""
SAMPLED_FROM: Final = 64 << 10
"""Larger bodies are tested with samples first."""
SAMPLES: Final = 4
SAMPLE_BYTES: Final = 1 << 10
"""Four samples of 1 KiB: for the smallest such body, a sixteenth of the work."""
SAMPLE_SHARE_MIN: Final = 16
"""Samples must shrink by a sixteenth. That is half of what the whole must save, because short pieces
compress worse."""

_LENGTH: Final = Struct("<I")


class Codec(IntEnum):
    """The codecs. Their numbers are part of the format."""

    NONE = 0
    LZ4 = 1
    ZSTD = 2


CODECS: Final = {codec.name.lower(): codec for codec in Codec}
"""Codec by its name in settings."""


class MissingCodecError(OtherFormatError):
    """The library that a codec needs is missing: the package lz4, or Python's module for zstd."""


class _Functions(NamedTuple):
    compress: Callable[[Buffer], bytes]
    decompress: Callable[[Buffer, int], bytes]
    """Decompresses a block to exactly this many bytes; raises FrameError."""


def codec_of(flags: int) -> Codec:
    """Return the codec that a header's flags name. OtherFormatError if it is unknown."""
    try:
        return Codec(flags)
    except ValueError:
        raise OtherFormatError(
            f"flags {flags:04x}: this version does not know the codec; update raftdeck"
        ) from None


def require(codec: Codec) -> None:
    """Raise MissingCodecError unless the codec is installed."""
    if codec is not Codec.NONE:
        _functions(codec)


def compress(codec: Codec, body: Buffer) -> bytes | None:
    """Return the compressed `body`, or None if compression does not pay.

    Raises MissingCodecError. Cost per MiB: 1 to 3 ms for log lines, 0.02 ms for noise.
    """
    is_flat_bytes = isinstance(body, bytes | bytearray) or getattr(body, "strides", None) == (1,)
    if not is_flat_bytes:
        body = as_bytes("body", body)  # its `len` counts items, not bytes
    if codec is Codec.NONE or len(body) < BODY_BYTES_MIN:
        return None
    shrink = _functions(codec).compress
    # Try a small sample first, so that a large incompressible body costs little time.
    if len(body) >= SAMPLED_FROM:
        sample = _sample(body)
        saved_bytes = len(sample) - len(shrink(sample))
        # The sample must shrink by 1/16: half of what the body must, because short pieces compress worse.
        if saved_bytes < len(sample) // SAMPLE_SHARE_MIN:
            return None
    block = shrink(body)
    saved_bytes = len(body) - _LENGTH.size - len(block)
    # Saving less than 1/8 is not worth the time that every reader spends on decompression.
    if saved_bytes < len(body) // SAVED_SHARE_MIN:
        return None
    return _LENGTH.pack(len(body)) + block


def decompress(codec: Codec, body: Buffer, plain_bytes_max: int) -> Buffer:
    """Return the uncompressed form of a stored body.

    Raises FrameError if a compressed body is malformed or would exceed `plain_bytes_max` bytes, and
    MissingCodecError if the codec's library is missing.
    """
    if codec is Codec.NONE:
        return body
    if len(body) < _LENGTH.size:
        raise FrameError("compressed body: truncated")
    (plain_len,) = _LENGTH.unpack_from(body)
    # `compress` never compresses a body below the minimum, so a smaller size means damage.
    if not BODY_BYTES_MIN <= plain_len <= plain_bytes_max:
        raise FrameError(
            f"compressed body: invalid uncompressed size of {plain_len} bytes; the limit is"
            f" {plain_bytes_max}"
        )
    return _functions(codec).decompress(memoryview(body)[_LENGTH.size :], plain_len)


def _sample(body: Buffer) -> bytes:
    """Split a body into equal parts, and return a sample from the middle of each, joined.

    The start of the body is avoided, because the entry lengths there always compress well.
    """
    view = memoryview(body)
    # With four parts, the middles are at 1/8, 3/8, 5/8 and 7/8 of the body.
    starts = [(2 * part + 1) * len(view) // (2 * SAMPLES) for part in range(SAMPLES)]
    return b"".join(view[start : start + SAMPLE_BYTES] for start in starts)


# ---- the libraries ---------------------------------------------------------------------------


@cache
def _functions(codec: Codec) -> _Functions:
    """Import a codec's library, once, and return its functions. Raises MissingCodecError."""
    return _lz4() if codec is Codec.LZ4 else _zstd()


def _lz4() -> _Functions:
    """Return the functions of lz4. Raises MissingCodecError."""
    try:
        module = import_module("lz4.block")
    except ImportError:
        raise MissingCodecError(
            "compression with lz4 needs the package 'lz4', which is not installed here;"
            f" {install_hint('compression')}"
        ) from None
    failure = module.LZ4BlockError

    def shrink(body: Buffer) -> bytes:
        block: bytes = module.compress(body, store_size=False)
        return block

    def restore(block: Buffer, plain_len: int) -> bytes:
        try:
            plain: bytes = module.decompress(block, uncompressed_size=plain_len)
        except failure as error:
            raise FrameError(f"compressed body: {error}") from None
        return _checked_length(plain, plain_len)

    return _Functions(shrink, restore)


def _zstd() -> _Functions:
    """Return the functions of zstd. Raises MissingCodecError."""
    try:
        from compression.zstd import ZstdCompressor, ZstdDecompressor, ZstdError, get_frame_info
    except ImportError:
        raise MissingCodecError(
            "compression with zstd needs the module 'compression.zstd', but this Python was built"
            " without it; use a Python that was built with libzstd"
        ) from None
    compressor = ZstdCompressor(level=1)

    def shrink(body: Buffer) -> bytes:
        # A frame that is written in one call states its content size, which `restore` requires.
        return compressor.compress(body, ZstdCompressor.FLUSH_FRAME)

    def restore(block: Buffer, plain_len: int) -> bytes:
        decompressor = ZstdDecompressor()  # it can read only one frame
        try:
            # The size in the frame decides how much is allocated, so it must equal the checked one.
            if get_frame_info(block).decompressed_size != plain_len:
                raise FrameError(
                    "compressed body: the size in the frame differs from the declared size"
                )
            # With room for one more byte, the decompressor reads on to the end of a correct frame.
            plain = decompressor.decompress(block, max_length=plain_len + 1)
        except ZstdError as error:
            raise FrameError(f"compressed body: {error}") from None
        if not decompressor.eof:
            raise FrameError("compressed body: the frame does not end at the declared size")
        if decompressor.unused_data:
            raise FrameError("compressed body: more bytes follow the frame")
        return _checked_length(plain, plain_len)

    return _Functions(shrink, restore)


def _checked_length(plain: bytes, plain_len: int) -> bytes:
    """Return a decompressed body. Raises FrameError unless it has the declared length."""
    if len(plain) != plain_len:
        raise FrameError(
            f"compressed body: decompressed to {len(plain)} bytes, expected {plain_len}"
        )
    return plain
