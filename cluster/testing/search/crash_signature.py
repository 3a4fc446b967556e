"""Finds the line with which a node has crashed. Its exit code alone would make all crashes one failure."""

import re
from typing import Final

from cluster.common.names import NUMBERED
from cluster.common.text.plain import printable
from cluster.kinds.server.starting import STARTED, is_of_server
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.check.finding import Finding, Topic
from node.console import shortened

_FATAL: Final = re.compile(r"(?i)panic|fatal|ftl|exception|error")
_ROOT_CAUSE: Final = "Caused by: "
"""In a stack trace of the JVM, the last such line says more than the errors that follow."""
_WORDS_MIN: Final = 2
"""A frame of a stack has fewer, apart from its addresses and paths."""
_LINE_BYTES_MAX: Final = 400


def stable_words(line: str) -> list[str]:
    """Return the words without numbers and paths."""
    return [x for x in re.split(r'[\s",{}]+', line) if x and not re.search(r"[\d/]", x)]


def crash_signature(result: RunResult, finding: Finding) -> str:
    """Return the last error in the output of the node that crashed; empty if there is none."""
    evidence, at_s = result.evidence, finding.at_s
    crashes = [x for x in evidence.events if x.kind == "crashed"]
    if finding.topic is not Topic.CRASH or at_s is None or not crashes:
        return ""
    crash = min(crashes, key=lambda x: abs(evidence.at(x.unix_ms) - at_s))
    log = result.directory / "logs" / f"{NUMBERED(crash.node or 0)}.log"
    try:
        text = log.read_text("utf-8", "replace")
    except OSError:
        return ""
    life = text.partition(crash.text)[0].rpartition(STARTED)[2]
    lines = life.splitlines()[::-1]
    for line in [*(x for x in lines if x.startswith(_ROOT_CAUSE)), *lines]:
        is_error = is_of_server(line) and not line[:1].isspace() and _FATAL.search(line)
        if is_error and len(stable_words(line)) >= _WORDS_MIN:
            return printable(shortened(line, _LINE_BYTES_MAX))
    return ""
