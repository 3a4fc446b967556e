"""`RUN_DIR/etcd.json`, `kafka.json` and so on: a gateway tells its ports in this file."""

import contextlib
import re
from pathlib import Path
from typing import Final, Literal, get_args

import msgspec

LOOPBACK: Final = re.compile(r"(127(\.[0-9]+){3}|localhost|\[::1\])(:[0-9]+)?")
"""Values of the header Host that name this machine. Any port is valid, because an ssh tunnel may use another one."""
HOST: Final = "127.0.0.1"
Api = Literal["etcd", "kafka"]
APIS: Final[tuple[Api, ...]] = get_args(Api)
Service = Literal["registry", "flight"]
"""What one process beside the nodes serves (`cluster.services.common.listening`)."""
SERVICES: Final[tuple[Service, ...]] = get_args(Service)
SERVICE_PORTS: Final[dict[Service, int]] = {"registry": 8081, "flight": 8815}
"""The defaults, which are the usual ports."""
SCHEMES: Final[dict[Service, str]] = {"registry": "http", "flight": "grpc"}
WHOLE_CLUSTER: Final = 0
"""In place of a node: a service and the exporter of metrics have one port for all nodes."""


class Published(msgspec.Struct):
    """The port of each node, also of a dead one. `problem` says why a port could not be opened."""

    ports: dict[int, int] = {}
    problem: str = ""
    late: tuple[int, ...] = ()
    """The running nodes whose gateway does not listen yet."""

    @classmethod
    def read(cls, run_dir: Path, api: Api | Service | Literal["metrics"]) -> Published:
        """Return the content of the file. It has no ports until the gateway has started."""
        try:
            return msgspec.json.decode((run_dir / f"{api}.json").read_bytes(), type=cls)
        except FileNotFoundError:
            return cls()

    def write(self, run_dir: Path, api: Api | Service | Literal["metrics"]) -> None:
        """Replace the file."""
        new = run_dir / f"{api}.json.new"
        new.write_bytes(msgspec.json.encode(self))
        new.replace(run_dir / f"{api}.json")


class FirstClient:
    """Tells `raftdeck run` of the first connection: it creates a file, and the gateway that gets a client removes it."""

    def __init__(self, run_dir: Path) -> None:
        self._path = run_dir / "awaits-client"

    def expect(self) -> None:
        """Begin to wait. Earlier connections do not count."""
        self._path.touch()

    def has_come(self) -> bool:
        """Tell whether nobody waits for a client any more."""
        return not self._path.exists()

    def announce(self) -> None:
        """Report a client's connection."""
        with contextlib.suppress(OSError):  # usually nobody waits
            self._path.unlink()
