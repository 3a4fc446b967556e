"""Fills the placeholders of a recipe for one node. No I/O."""

import json
import re
from base64 import urlsafe_b64encode
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Final

import msgspec

from cluster.common.files.endpoints import HOST
from cluster.common.names import NUMBERED
from cluster.emulator.kind.declared import DeclaredFault
from cluster.emulator.kind.names import kind_of
from cluster.emulator.kind.parts import Part, part_named
from cluster.kinds.server.fault_format import Start
from cluster.kinds.server.layout import Layout, host_of, public_address
from cluster.kinds.server.recipe import (
    ARGS,
    PLACEHOLDER,
    RECIPES,
    Command,
    File,
    Network,
    Recipe,
    Words,
    words_of,
)
from node.config import NodeConfig

FILES: Final = "files"
"""The server's directory, within its node's."""
_OF_NODES: Final = (
    "dir", "node", "name", "nodes", "majority", "replicas", "host", "cluster_id", "cluster_uuid",
    "replicas_majority", "index", "properties", "setting.kafka_partitions", "first.host",
)  # fmt: skip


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
    parts: tuple[Part, ...] = ()
    """Those of a recipe with `[parts.NAME]`."""
    members: tuple[Server, ...] = ()
    """What each of the `parts` runs. `recipe` then has only the timeouts of the whole system."""

    network: Network | None = None
    """What the user or the recipe has asked for. A stored cluster keeps its own, and a new one gets the proxy."""

    @property
    def size(self) -> int | None:
        """The number of nodes, if the recipe fixes it."""
        return sum(len(part.nodes) for part in self.parts) or None

    @property
    def is_shipped(self) -> bool:
        """Whether the recipe comes with raftdeck."""
        return self.values.get("recipe_dir") == str(RECIPES.absolute())

    @property
    def declared(self) -> tuple[DeclaredFault, ...]:
        """The faults of the recipe, or of its parts. A user's fault hides a shipped one of the same name."""
        taken = {name for one in self.members if not one.is_shipped for name in one.recipe.faults}
        owners = zip(self.members or [self], [x.nodes for x in self.parts] or [()], strict=False)
        return tuple(
            DeclaredFault(
                name=name,
                help=fault.help,
                has_end=bool(fault.end),
                nodes=nodes,
                is_action=fault.action,
            )
            for owner, nodes in owners
            for name, fault in owner.recipe.faults.items()
            if not (owner.is_shipped and name in taken)
        )

    def of_node(self, node: int) -> Server:
        """Return what one node runs."""
        for part, member in zip(self.parts, self.members, strict=False):
            if node in part.nodes:
                return msgspec.structs.replace(member, parts=self.parts)
        return self


def own_config(config: NodeConfig) -> NodeConfig:
    """Return the configuration of a host, in which the server is only what this node runs."""
    server = msgspec.convert(json.loads(str(config.entry_options["server"])), Server)
    own = json.dumps(msgspec.to_builtins(server.of_node(config.node)))
    return replace(config, entry_options={**config.entry_options, "server": own})


def node_placeholders(recipe: Recipe) -> list[str]:
    """Return the names that `Filler` adds to `Server.values`, without the lists."""
    sides = "listen", "port", "first", "loopback"
    return [*_OF_NODES, *(f"{side}.{name}" for side in sides for name in recipe.ports)]


def fill(template: str, values: Mapping[str, str], quote: Callable[[str], str] = str) -> str:
    """Fill a text in one pass, so that a value is never read as a placeholder."""
    return PLACEHOLDER.sub(lambda found: found[1] or quote(values[found[2]]), template)


class Filler:
    """A recipe as one node sees it."""

    def __init__(self, server: Server, config: NodeConfig, layout: Layout) -> None:
        self.server, self.ports = server, layout[config.node]
        self.has_switch = kind_of(config).has_switch
        self.directory = config.data_dir / FILES
        self.layout = _layout_around(server, layout, config.node)
        """The ports of the nodes of its own part."""
        self._place = "first" if config.node == min(self.layout) else "others"
        shared = server.values | _addresses(server.parts, layout, has_switch=self.has_switch)
        of_nodes = {
            node: shared | _values(server, config, _layout_around(server, layout, node), node)
            for node in layout
        }
        lists = server.recipe.lists
        items = {
            name: [fill(one.each, of_nodes[node]) for node in self._listed(one.of, config.node)]
            for name, one in lists.items()
        }
        self._values = of_nodes[config.node] | {
            f"lists.{name}": one.join.join(items[name]) for name, one in lists.items()
        }
        self._words = {f"{{lists.{name}}}": items[name] for name in lists if lists[name].words}
        self._words[ARGS] = list(server.args)

    def _listed(self, of: str, own: int) -> Iterable[int]:
        if of in ("all", "others"):
            return (node for node in self.layout if of == "all" or node != own)
        return part_named(self.server.parts, of).nodes

    def add(self, found: Mapping[str, str]) -> None:
        """Give values to further placeholders."""
        self._values |= found

    def own[T: Command | File | Start](self, parts: Iterable[T]) -> list[T]:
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
            filled += self._words[word] if word in self._words else [self.text(word)]
        return filled


def _layout_around(server: Server, layout: Layout, node: int) -> Layout:
    nodes = next((part.nodes for part in server.parts if node in part.nodes), layout)
    return {one: layout[one] for one in nodes}


def _addresses(parts: Iterable[Part], layout: Layout, *, has_switch: bool) -> dict[str, str]:
    return {
        f"parts.{part.name}.{port}": ",".join(
            public_address(x, layout[x][port], has_switch=has_switch) for x in part.nodes
        )
        for part in parts
        for port in layout[part.nodes[0]]
    }


def _values(server: Server, config: NodeConfig, layout: Layout, node: int) -> dict[str, str]:
    has_switch = kind_of(config).has_switch
    values: dict[str, object] = {
        "dir": config.data_dir.parent / NUMBERED(node) / FILES,
        "node": node,
        "name": NUMBERED(node),
        "index": node - min(layout) + 1,
        "nodes": len(layout),
        "majority": len(layout) // 2 + 1,
        "replicas": min(3, len(layout)),
        "replicas_majority": min(2, len(layout)),
        "host": host_of(node, has_switch=has_switch),
        "first.host": host_of(min(layout), has_switch=has_switch),
        "cluster_id": config.cluster_id,
        # With a first byte of 0 it never begins with "-", which a program would read as a flag.
        "cluster_uuid": urlsafe_b64encode(b"\0" + config.cluster_id_bytes[1:]).decode()[:22],
        "properties": "\n".join(f"{key}={value}" for key, value in server.properties.items()),
        "setting.kafka_partitions": config.kafka_partitions,
    }
    for name, pair in layout[node].items():
        values |= {
            f"listen.{name}": pair.inner,
            f"port.{name}": pair.public(has_switch=has_switch),
            f"first.{name}": layout[min(layout)][name].public(has_switch=has_switch),
            f"loopback.{name}": f"{HOST}:{pair.outer}",
        }
    return {name: str(value) for name, value in values.items()}
