"""Makes `import aetcd` the first use of the extra `etcd`, and likewise for the other locked libraries.

A user's test imports its client before it calls raftdeck, so no check inside raftdeck comes early
enough. `scripts/_setup.py` copies this file into the checkout's `.venv`, where a `.pth` file adds the
finder at every start of Python. It is in no wheel.
"""

import os
import sys

TYPE_CHECKING = False  # importing typing would slow down every start of Python
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

EXTRA_OF_MODULE = {
    "aetcd": "etcd",
    "aiohttp": "etcd",
    "avro": "schemas",
    "confluent_kafka": "peers",
    "datafusion": "analytics",
    "google": "etcd",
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
    "wasmtime": "wasi",
}


def add_finder() -> None:
    """Put the finder last, so that it sees only missing modules; first if some may be incomplete."""
    if not any(isinstance(finder, ExtraFinder) for finder in sys.meta_path):
        is_partial = os.path.exists(os.path.join(sys.prefix, ".raftdeck-pending"))
        sys.meta_path.insert(0 if is_partial else len(sys.meta_path), ExtraFinder())


def _is_needed() -> bool:
    """Tell whether the program would fail without the module that is being looked for.

    `importlib.util.find_spec` only asks. A library came with all that it needs, so its import is optional,
    as that of pyarrow by pandas.
    """
    import inspect

    frame = inspect.currentframe()
    helpers = (__name__, "importlib", "_frozen_importlib", "_pytest")
    while frame and (module := frame.f_globals.get("__name__", "")).startswith(helpers):
        if module == "importlib.util":
            return False
        frame = frame.f_back
    if frame is None:
        return True
    path = frame.f_globals.get("__file__") or frame.f_code.co_filename
    if "/site-packages/" in path or "/dist-packages/" in path:
        return False
    return not _has_fallback(frame.f_code.co_filename, frame.f_lineno)


def _has_fallback(path: str, line: int) -> bool:
    """Tell whether a line is in a block that catches or suppresses ImportError by name."""
    import ast
    import linecache

    try:
        tree = ast.parse("".join(linecache.getlines(path)))
    except (SyntaxError, ValueError):
        return False
    for block in ast.walk(tree):
        if isinstance(block, ast.Try):
            caught = " ".join(ast.unparse(x.type) for x in block.handlers if x.type)
        elif isinstance(block, ast.With):
            caught = " ".join(x for x in map(ast.unparse, block.items) if "suppress(" in x)
        else:
            continue
        is_inside = block.lineno <= line <= (block.body[-1].end_lineno or 0)
        if is_inside and ("ImportError" in caught or "ModuleNotFoundError" in caught):
            return True
    return False


class ExtraFinder:
    """A finder for `sys.meta_path`. It tries each module once."""

    def __init__(self) -> None:
        self._untried = dict(EXTRA_OF_MODULE)

    def find_spec(
        self, name: str, path: object = None, target: object = None
    ) -> "ModuleSpec | None":
        """Install the module's extra. A failure is printed, because a finder must not raise."""
        extra = self._untried.get(name)
        if extra is None or os.environ.get("RAFTDECK_NO_INSTALL") or not _is_needed():
            return None
        del self._untried[name]
        from importlib.machinery import PathFinder

        try:
            from wal.common.extras import require

            require(extra, name)
        except ImportError as error:
            sys.stderr.write(f"raftdeck: error: {error}\n")
        return PathFinder.find_spec(name)
