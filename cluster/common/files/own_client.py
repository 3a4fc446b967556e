"""Where a running cluster keeps a user's client (`cluster.testing.kinds.server.clients`), and that client's output."""

import json
from pathlib import Path
from typing import Final

CLIENT: Final = "client"
"""The option of a `NodeProgram`. So the client is in the run directory, and never in the data directory."""
CLIENT_LOGS: Final = "clients"
"""In the data directory: what each process of the client has printed."""


def client_in(run_dir: Path) -> str:
    """Return the client of a running cluster as JSON; empty if it has none."""
    for path in run_dir.glob("n[0-9]*.json"):
        return str(json.loads(path.read_bytes()).get("entry_options", {}).get(CLIENT, ""))
    return ""
