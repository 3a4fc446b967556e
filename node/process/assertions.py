"""Checks that Python runs with assertions. raftdeck needs them to protect its data."""

NO_ASSERTIONS = (
    ""
    if __debug__
    else "Python runs without assertions, which raftdeck needs to protect its data: unset"
    " PYTHONOPTIMIZE, and start python without -O"
)
"""The error message if Python runs without assertions, else empty. Each program checks it first."""
