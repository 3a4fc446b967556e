"""Compression of batches on one node: which codec its leaders use, and what it did.

The leader's batch builder compresses a body once; the stored bytes travel, lie in every log and in
memory (`wal.compression`). They become plain where they are checked (`codec.decode_batch`) and
where they are applied, for nothing in between looks into them.
"""

from collections.abc import Callable

from node.limits import BATCH_BODY_BYTES_MAX
from node.raft.types import Batch, Buffer
from wal.compression import Codec, codec_of, compress, decompress
from wal.frame import flags_of


class BatchCompression:
    """The codec and the counters that the groups of one node share. Main thread.

    `now_ns` is the node's clock. In the simulator, compression takes no time.
    """

    __slots__ = (
        "batches",
        "bytes_in",
        "bytes_out",
        "codec",
        "compress_ns",
        "decompress_ns",
        "now_ns",
        "skipped",
    )

    def __init__(self, codec: Codec, now_ns: Callable[[], int]) -> None:
        """Compress with `codec`. Batches of every codec can be read."""
        self.codec = codec
        self.now_ns = now_ns
        self.batches = 0
        """Compressed batches. `bytes_in` and `bytes_out` count only these."""
        self.skipped = 0
        """Batches that would not have become small enough."""
        self.bytes_in = 0
        self.bytes_out = 0
        self.compress_ns = 0
        """Time spent on compressing, also without success."""
        self.decompress_ns = 0
        """Time spent on decompressing, before batches are applied."""

    def shrink(self, body: Buffer) -> tuple[int, Buffer]:
        """Compress the body of a new batch, and return the flags for its header and the bytes to store.

        The flags name the codec. They are 0, and the body is unchanged, if compression is off, if the body is too
        small or too large, or if it does not shrink enough.
        """
        if self.codec is Codec.NONE:
            return 0, body
        began = self.now_ns()
        stored = compress(self.codec, body) if len(body) <= BATCH_BODY_BYTES_MAX else None
        self.compress_ns += self.now_ns() - began
        if stored is None:
            self.skipped += 1
            return 0, body
        self.batches += 1
        self.bytes_in += len(body)
        self.bytes_out += len(stored)
        return int(self.codec), stored

    def plain(self, batch: Batch) -> Buffer:
        """Return the uncompressed body of a batch that this node built or checked.

        Raises MissingCodecError if the library for the batch's codec is missing from this installation. A FrameError
        means a bug, because this node compressed the batch itself, or decompressed it on arrival.
        """
        flags = flags_of(batch.header)
        if not flags:
            return batch.body
        began = self.now_ns()
        body = decompress(codec_of(flags), batch.body, BATCH_BODY_BYTES_MAX)
        self.decompress_ns += self.now_ns() - began
        return body
