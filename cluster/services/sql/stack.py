"""Gives DataFusion's optimizer the stack that the deepest allowed query needs.

It adds stack as it descends into an expression, but not while it compares two of them. So a chain of nearly
5,000 conditions overflows the usual 8 MiB, which ends the process.
"""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

_SHALLOW_LENGTH_MAX: Final = 6_000
"""Such a text has at most 3,000 levels, and 8 MiB hold 3,750."""
_STACK_BYTES: Final = 64 << 20
_SIZING: Final = threading.Lock()


def with_stack_for[**P, T](
    query: str, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs
) -> T:
    """Call a function that optimizes a query. For a long query, it runs in a thread with a large stack."""
    if len(query) <= _SHALLOW_LENGTH_MAX:
        return call(*args, **kwargs)
    with ThreadPoolExecutor(1, "deep-query") as thread:
        with _SIZING:  # the size is a setting of the whole process
            usual = threading.stack_size(_STACK_BYTES)
            try:
                result = thread.submit(call, *args, **kwargs)
            finally:
                threading.stack_size(usual)
        return result.result()
