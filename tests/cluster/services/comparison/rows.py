"""Holds the errors that an episode provokes against the table from which `explore` injects its faults."""

from cluster.testing.explore.outcomes import OUTCOMES


def assert_explored(api, request, verb, error=None):
    """`verb` is that of a client fault: "fail" if the request had no effect, "fail-after" if it had."""
    rows = (row for row in OUTCOMES[api] if request in row.requests and row.verb == verb)
    errors = {row.options.get("error") for row in rows}
    assert error in errors, f"explore does not try {verb} with {error} for {request}"
