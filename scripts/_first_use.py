"""Makes `import aetcd` the first use of the extra `etcd`, and likewise for the other locked libraries.

A user's test imports its client before it calls raftdeck, so no check inside raftdeck comes early
enough. `scripts/_setup.py` copies this file into the checkout's `.venv`, where a `.pth` file adds the
finder at every start of Python. It is in no wheel.
"""

import os
import sys

EXTRA_OF_MODULE = {
    "aetcd": "etcd",
    "aiohttp": "etcd",
    "avro": "schemas",
    "confluent_kafka": "peers",
    "datafusion": "analytics",
    "grpc": "etcd",
    "lmdb": "engines",
    "nacl": "engines",
    "nats": "peers",
    "polars": "analytics",
    "prometheus_client": "metrics",
    "pyarrow": "analytics",
    "rocksdict": "engines",
    "sqlglot": "analytics",
    "tantivy": "analytics",
    "textual_serve": "web",
}


class ExtraFinder:
    """The last finder of `sys.meta_path`, so Python asks it only for modules that are missing."""

    def __init__(self) -> None:
        self._untried = dict(EXTRA_OF_MODULE)

    def find_spec(self, name: str, path: object = None, target: object = None) -> object:
        """Install the module's extra. A failure is printed, because a finder must not raise."""
        extra = self._untried.pop(name, None)
        if extra is None or os.environ.get("RAFTDECK_NO_INSTALL"):
            return None
        from importlib.machinery import PathFinder

        try:
            from wal.common.extras import require

            require(extra, name)
        except ImportError as error:
            sys.stderr.write(f"raftdeck: error: {error}\n")
        return PathFinder.find_spec(name)
