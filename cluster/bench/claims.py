"""The table of claims (claims.toml): what the source documents say, and what raftdeck found."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import msgspec


@dataclass(frozen=True, slots=True)
class Claim:
    """One row. `source` is a short name of docs/sources.md. `command` measures the claim again."""

    name: str
    source: str
    sentence: str
    command: str
    verdict: Literal["holds", "partly", "not reproduced", "misleading", "wrong"]
    reason: str


def claims() -> list[Claim]:
    """Return all rows, in the order of the file."""
    text = Path(__file__).with_suffix(".toml").read_bytes()
    return msgspec.toml.decode(text, type=dict[str, list[Claim]])["claim"]
