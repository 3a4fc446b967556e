"""Another product in a bench. The supervisor runs it from a recipe, like any real server."""

import contextlib
import json
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.bench.children import ANSWER_TIMEOUT_S, ChildError, Resources, wait_until
from cluster.bench.clusters import launched
from cluster.bench.harness import temporary
from cluster.client.etcd import TIMEOUT_S, Connections
from cluster.client.types import ClientError
from cluster.common.files.endpoints import HOST
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.layout import read_layout
from cluster.kinds.server.recipe import RECIPES

STATUS: Final = "/v3/maintenance/status"


@dataclass(frozen=True, slots=True)
class Product:
    """A program with its recipe. It answers `STATUS`, puts and reads as etcd's HTTP gateway does."""

    program: Path
    recipe: Path = RECIPES / "etcd.toml"
    args: tuple[str, ...] = ("--log-level", "error")

    def behind_proxies(self, directory: Path, network: str | None = None) -> NodeProgram:
        """Return its nodes as a user gets them. The recipe is written into `directory`."""
        return self._nodes(self.recipe.read_text("utf-8"), directory, network)

    def direct(self, directory: Path) -> NodeProgram:
        """Return nodes that pay nothing for raftdeck: they go around the proxies, and nobody polls them."""
        text = self.recipe.read_text("utf-8").replace("{port.", "{listen.").partition("[role]")[0]
        return self._nodes(re.sub(r"(?m)^api = .*", "", text), directory)

    def _nodes(self, text: str, directory: Path, network: str | None = None) -> NodeProgram:
        line = f"program = {json.dumps(str(self.program), ensure_ascii=False)}"
        path = directory / self.recipe.name
        path.write_text(re.sub(r"(?m)^program = .*", lambda _: line, text), "utf-8")
        return NodeProgram.of_server(path, self.args, network=network)


_HERE: Final = Path(__file__).parent
PYSYNCOBJ: Final = Product(
    Path(sys.executable), _HERE / "pysyncobj.toml", (str(_HERE / "syncobj.py"),)
)


def started_s(run_dir: Path) -> float:
    """Return the Unix time at which the last server of a cluster was started. Its host writes a file just before."""
    return max(path.stat().st_mtime for path in run_dir.glob("*.host"))


class PeerSide(Resources):
    """One side of a comparison."""

    def __init__(
        self,
        product: Product,
        directory: Path,
        nodes: int = 3,
        *,
        proxies: bool = False,
        power_loss: bool = False,
        network: str | None = None,
    ) -> None:
        """Start the members, and wait until all know the leader. Their files are in `directory` until `close`."""
        self._name = directory.name
        with contextlib.ExitStack() as stack:
            stack.enter_context(temporary(directory))
            program = (
                product.behind_proxies(directory, network) if proxies else product.direct(directory)
            )
            self.cluster = stack.enter_context(
                launched(directory, nodes, program, etcd_port=0, power_loss=power_loss)
            )
            pairs = [own["client"] for own in read_layout(self.cluster.spec.data_dir).values()]
            self.ports = [pair.outer if proxies else pair.inner for pair in pairs]
            self.endpoints = {node: f"{HOST}:{port}" for node, port in enumerate(self.ports, 1)}
            self.version = self.ask(self.leader(), STATUS)["version"]
            self._stack = stack.pop_all()

    def pid_of(self, node: int) -> int:
        """Return the process of a member itself, not that of its host."""
        host = psutil.Process(self.cluster.frame().node(node).process.pid)
        port = str(self.ports[node - 1])
        (member,) = (one for one in host.children() if any(x.endswith(port) for x in one.cmdline()))
        return member.pid

    def status(self, node: int) -> dict[str, Any]:
        """Return what a member says of itself; nothing if it does not answer at once."""
        return self._post(node, STATUS, {}, TIMEOUT_S / 4) or {}

    def leader(self) -> int:
        """Wait until all members follow one leader, and return it."""

        def agreed() -> int | None:
            said = {node: self.status(node) for node in self.endpoints}
            nodes = {one["header"]["member_id"]: node for node, one in said.items() if one}
            leaders = {one.get("leader") for one in said.values()}
            return nodes.get(leaders.pop()) if len(leaders) == 1 else None

        return wait_until(agreed, f"not all members of {self._name} have a leader")

    def ask(self, node: int, path: str, **body: float) -> dict[str, Any]:
        """Send a request to a member. Raises `ChildError`."""
        answer = self._post(node, path, body, ANSWER_TIMEOUT_S + body.get("seconds", 0))
        if answer is None:
            raise ChildError(f"{self._name}: member {node} does not answer")
        return answer

    def _post(
        self, node: int, path: str, body: dict[str, Any], timeout_s: float
    ) -> dict[str, Any] | None:
        with contextlib.suppress(OSError, ClientError):
            return Connections(0).post(f"{HOST}:{self.ports[node - 1]}", path, body, timeout_s)
        return None
