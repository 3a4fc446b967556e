"""The modules of `kinds`, `services` and `testing` that the emulator starts or loads by name."""

from typing import Final

_SERVICES: Final = f"{__package__}.services"
_TESTING: Final = f"{__package__}.testing"

ARCHIVER: Final = f"{_SERVICES}.sql.main"
EXPORTER: Final = f"{_SERVICES}.metrics.exporter"
WORKLOAD: Final = f"{_TESTING}.kinds.program.load"
"""The process of `up --bin --workload`, which sends the requests of a test workload."""

KINDS: Final = {
    "built_in": f"{__package__}.emulator.built_in",
    **{name: f"{__package__}.kinds.{name}" for name in ("program", "server", "packets")},
}
"""The module of each kind of node that comes with raftdeck."""


def gateway_of(api: str) -> str:
    """Return the module that serves an API beside each node."""
    return f"{_SERVICES}.{api}.gateway"


def server_of(service: str) -> str:
    """Return the module of a service with one process for the whole cluster."""
    return f"{_SERVICES}.{service}.server"
