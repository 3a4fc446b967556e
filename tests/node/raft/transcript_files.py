"""The transcripts in `scenarios/`, and how one is performed."""

from pathlib import Path

from tests.node.raft.client_transcript import ClientTranscript
from tests.node.raft.log_transcript import LogTranscript
from tests.node.raft.transcript import Transcript
from tests.support.paths import ROOT

SCENARIOS = sorted((Path(__file__).parent / "scenarios").glob("*.txt"))
PAGE = ROOT / "docs" / "explanation" / "raft.md"
STAGES: dict[str, type[Transcript | LogTranscript | ClientTranscript]] = {
    "cluster": Transcript,
    "new": LogTranscript,
    "nodes": ClientTranscript,
}


def perform(text: str) -> str:
    """Return the scenario with fresh output below each command."""
    first = next(line.split()[1] for line in text.splitlines() if line.startswith("> "))
    transcript = STAGES[first]()
    lines: list[str] = []
    for line in text.splitlines():
        if line.startswith("> "):
            lines += [line, *transcript.run(line.removeprefix("> "))]
        elif not line or line.startswith("#"):
            lines.append(line)
    return "\n".join(lines) + "\n"
