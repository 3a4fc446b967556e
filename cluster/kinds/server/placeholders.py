"""Fills the placeholders of a recipe for one node. No I/O."""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterable, Mapping
from typing import Final, TypeVar

import msgspec

from cluster.kinds.server.layout import Layout
from cluster.kinds.server.recipe import ARGS, PLACEHOLDER, Command, File, Recipe, Words, words_of
from cluster.system.endpoints import HOST
from cluster.system.names import NUMBERED
from node.config import NodeConfig

FILES: Final = "files"
"""The server's directory, within its node's."""
_OF_NODES: Final = (
    "dir", "node", "name", "nodes", "majority", "replicas", "host", "cluster_id", "cluster_uuid",
    "replicas_majority", "properties", "setting.kafka_partitions",
)  # fmt: skip

T = TypeVar("T", Command, File)


class Server(msgspec.Struct, frozen=True):
    """A recipe whose programs are found. It comes from the launcher, and never from a data directory."""

    name: str
    recipe: Recipe
    values: dict[str, str]
    """The placeholders that the launcher knows, such as `program`."""
    programs: dict[str, str]
    """The absolute path for the first word of each command."""
    args: tuple[str, ...] = ()
    properties: dict[str, str] = {}
    python_path: str | None = None
    """The launcher's PYTHONPATH. The host's own also contains raftdeck."""
    origin: str = ""
    """The value of `--server` that finds it from any directory."""


def node_placeholders(recipe: Recipe) -> list[str]:
    """Return the names that `Filler` adds to `Server.values`, without the lists."""
    sides = "listen", "port", "first"
    return [*_OF_NODES, *(f"{side}.{name}" for side in sides for name in recipe.ports)]


def fill(template: str, values: Mapping[str, str], quote: Callable[[str], str] = str) -> str:
    """Fill a text in one pass, so that a value is never read as a placeholder."""
    return PLACEHOLDER.sub(lambda found: found[1] or quote(values[found[2]]), template)


class Filler:
    """A recipe as one node sees it."""

    def __init__(self, server: Server, config: NodeConfig, layout: Layout) -> None:
        self.server, self.ports = server, layout[config.node]
        self.directory = config.data_dir / FILES
        self._place = "first" if config.node == min(layout) else "others"
        of_nodes = {node: _values(server, config, layout, node) for node in layout}
        self._values = of_nodes[config.node] | {
            f"lists.{name}": one.join.join(
                fill(one.each, values)
                for node, values in of_nodes.items()
                if one.of == "all" or node != config.node
            )
            for name, one in server.recipe.lists.items()
        }

    def own(self, parts: Iterable[T]) -> list[T]:
        """Return the commands or files of this node."""
        return [part for part in parts if part.on in ("all", self._place)]

    def text(self, template: str) -> str:
        """Fill a text."""
        return fill(template, self._values)

    def pattern(self, template: str) -> re.Pattern[str]:
        """Fill a regular expression."""
        return re.compile(fill(template, self._values, re.escape), re.MULTILINE)

    def words(self, command: Words) -> list[str]:
        """Return the program and the arguments of a command."""
        first, *rest = words_of(command)
        filled = [self.server.programs[first]]
        for word in rest:
            filled += self.server.args if word == ARGS else [self.text(word)]
        return filled


def _values(server: Server, config: NodeConfig, layout: Layout, node: int) -> dict[str, str]:
    values: dict[str, object] = {
        "dir": config.data_dir.parent / NUMBERED(node) / FILES,
        "node": node,
        "name": NUMBERED(node),
        "nodes": len(layout),
        "majority": len(layout) // 2 + 1,
        "replicas": min(3, len(layout)),
        "replicas_majority": min(2, len(layout)),
        "host": HOST,
        "cluster_id": config.cluster_id,
        # With a first byte of 0 it never begins with "-", which a program would read as a flag.
        "cluster_uuid": urlsafe_b64encode(b"\0" + config.cluster_id_bytes[1:]).decode()[:22],
        "properties": "\n".join(f"{key}={value}" for key, value in server.properties.items()),
        "setting.kafka_partitions": config.kafka_partitions,
    }
    for name, (outer, inner) in layout[node].items():
        first = layout[min(layout)][name].outer
        values |= {f"listen.{name}": inner, f"port.{name}": outer, f"first.{name}": first}
    return server.values | {name: str(value) for name, value in values.items()}
