"""Turns the value of `--server` into a `Server`. The launcher does this, before anything is started or stored."""

import contextlib
import json
import os
import re
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import zip_longest
from math import ceil
from pathlib import Path
from typing import Any, Final, NamedTuple, cast, get_args

from msgspec import Struct, structs, to_builtins

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files.endpoints import APIS
from cluster.common.text.suggestions import choices, did_you_mean
from cluster.emulator.kind.parts import Part, describe_sizes
from cluster.emulator.spec import ClusterSpec
from cluster.external.workdir.scripts import check_scripts
from cluster.kinds.server import kafka
from cluster.kinds.server.fault_format import FOUND
from cluster.kinds.server.placeholders import Server, fill, node_placeholders
from cluster.kinds.server.recipe import (
    ARGS,
    FIRST,
    RECIPES,
    START_TIMEOUT_S_MAX,
    Network,
    Recipe,
    converted,
    names_in,
    read_document,
    read_recipe,
    recipe_of,
    words_of,
)
from cluster.kinds.server.system_format import (
    PartTable,
    check_tolerance,
    serving_part,
    tables_of,
)

_NO_FILES: Final = Path(os.devnull)
"""In place of a node's directory, which does not exist yet."""
DEFAULT_NODES: Final = 3
"""What commands and the fixture ask for if the user gives no number."""
STOP_S_MAX: Final = 80
"""The parts stop one after another, a leader last, and `down` waits for 90 s."""
SYSTEM_BYTES_MAX: Final = 56 << 10
"""All parts travel in each node's configuration, which has at most 64 KiB."""


class _Source(NamedTuple):
    """A recipe or a part, its file, and the installation if the user has named one."""

    recipe: Recipe
    path: Path
    place: Path | None


class _Additions(NamedTuple):
    """The values of `{args}` and `{properties}`."""

    args: tuple[str, ...]
    properties: dict[str, str]


class _Choice(Struct):
    network: Network | None = None


class MissingServerError(UnfitEnvironmentError):
    """The program of a server is not installed. The text says how to install it."""


def find_server(
    which: str | os.PathLike[str],
    args: Sequence[str] = (),
    properties: Mapping[str, object] | None = None,
    network: str | None = None,
) -> Server:
    """Find "etcd", "kafka", the path of either, or a recipe. Raises `CommandError`."""
    path, place = _recipe_and_place(os.fspath(which))
    document = read_document(path)
    if network not in (None, *get_args(Network)):
        raise UsageError(
            f"network: there is no {network!r}{choices(str(network), get_args(Network))}"
        )
    try:
        written = converted(
            {x: document[x] for x in document.keys() & {"network"}}, _Choice, ""
        ).network
        additions = _Additions(_words(args), _properties(properties or {}))
        if "parts" in document:
            server = _system(document, path, additions)
        else:
            recipe = recipe_of(document)
            if not recipe.ports and (network or written) != "packets":
                _check_listeners(recipe)  # otherwise its placeholders would get the blame
            _check_references(recipe, [], [])
            server = _server(_Source(recipe, path, place), additions, {})
        server = _on_network(server, cast("Network | None", network), written)
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from None
    name = re.sub(r"[^a-z0-9_]+", "-", path.stem.lower()).strip("-_")[:32] or "server"
    origin = str(which if which in APIS else place or path.absolute())
    return structs.replace(server, name=name, origin=origin)


def _on_network(server: Server, asked: Network | None, written: Network | None) -> Server:
    """Choose the network, and check what the proxy needs. A part's own recipe may ask for packets too."""
    of_parts = (one.recipe.network for one in server.members if one.recipe.network == "packets")
    network = asked or written or next(of_parts, None)
    for part, member in zip_longest(server.parts, server.members or [server]):
        with _within(part.name) if part else contextlib.nullcontext():
            (_check_questions if network == "packets" else _check_listeners)(member.recipe)
    if network == "packets" and server.recipe.api == "kafka":
        _check_advertised(server.recipe)
    return structs.replace(server, network=network)


def _check_questions(recipe: Recipe) -> None:
    for key, probe in recipe.probes():
        if not (recipe.ports or probe.command):
            raise ValueError(f"{key}: give a `command`, or name the port to ask in `ports`")


def _check_advertised(recipe: Recipe) -> None:
    name = f"loopback.{recipe.port_names[0]}"
    if not any(name in names_in(text) for _, text in recipe.templates()):
        raise ValueError(
            f"raftdeck's Kafka clients are outside the network of packets; advertise {{{name}}} to clients"
        )


def _server(source: _Source, additions: _Additions, parts: Mapping[str, Recipe]) -> Server:
    """Check the placeholders of a recipe or a part, and find its programs."""
    recipe, path, place = source
    if additions.properties and path == RECIPES / "etcd.toml":
        raise UsageError("etcd does not support --property; give flags after --")
    directory = path.absolute().parent
    values = {"recipe_dir": str(directory), "python": sys.executable} | _installation(recipe, place)
    values |= _check_placeholders(
        recipe, [*values, *(["program"] if recipe.program else [])], parts
    )
    _check_additions(recipe, *additions)
    if recipe.program and "program" not in values:
        values["program"] = _program(recipe.program, directory, recipe)
    programs = _programs(recipe, values, directory)
    return Server("", recipe, values, programs, *additions, os.environ.get("PYTHONPATH"))


def _system(document: Mapping[str, Any], path: Path, additions: _Additions) -> Server:
    """Find the programs of each part. The additions go to the part that serves clients."""
    tables, sources = tables_of(document), dict[str, _Source]()
    for name, table in tables.items():
        with _within(name):
            source = _source(table, path)
            _check_references(source.recipe, list(sources), list(tables))
            check_tolerance(source.recipe)
            sources[name] = source
    recipes = {name: source.recipe for name, source in sources.items()}
    serving = serving_part(document.get("clients"), recipes)
    parts: list[Part] = []
    members: list[Server] = []
    for name, (keys, _) in tables.items():
        with _within(name):
            own = _Additions(_words(keys.args), _properties(keys.properties))
            if name == serving:
                own = _Additions(own.args + additions.args, own.properties | additions.properties)
            members.append(_server(sources[name], own, recipes))
            first = parts[-1].nodes[-1] + 1 if parts else 1
            part = _part(name, range(first, first + keys.nodes), recipes[name])
            parts.append(replace(part, serves_clients=name == serving))
    whole = Recipe(
        recipes[serving].ports,
        (),
        search=recipes[serving].search,
        start_timeout_s=min(START_TIMEOUT_S_MAX, sum(x.start_timeout_s for x in recipes.values())),
        stop_timeout_s=min(
            max(x.stop_timeout_s for x in recipes.values()), STOP_S_MAX / (len(parts) + 1)
        ),
    )
    server = Server("", whole, {}, {}, *additions, parts=tuple(parts), members=tuple(members))
    if len(json.dumps(json.dumps(to_builtins(server)))) > SYSTEM_BYTES_MAX:
        advice = "move long texts into files beside the recipe, and use {recipe_dir}"
        raise ValueError(f"parts: together they are too large; {advice}")
    return server


@contextlib.contextmanager
def _within(part: str) -> Iterator[None]:
    try:
        yield
    except (ValueError, UsageError) as error:
        raise ValueError(f"parts.{part}: {error}") from None


def _source(table: PartTable, path: Path) -> _Source:
    recipe, place, which = table.own, None, table.keys.recipe
    if recipe is None:
        beside = which if which in APIS else str(path.parent / os.path.expanduser(which))
        if which not in APIS and not os.path.exists(beside):
            advice = "give etcd, kafka, or a FILE.toml beside this one"
            raise ValueError(f"recipe: there is no {which!r}{did_you_mean(which, APIS)}; {advice}")
        path, place = _recipe_and_place(beside)
        recipe = read_recipe(path)
    return _Source(structs.replace(recipe, after=table.keys.after + recipe.after), path, place)


def _part(name: str, nodes: Iterable[int], recipe: Recipe) -> Part:
    part = Part(name=name, nodes=tuple(nodes), has_roles=bool(recipe.api or recipe.role))
    if (role := recipe.role) is None:
        return replace(part, api=recipe.api or "")
    leaders = None if role.leaders == "many" else role.leaders
    if leaders is not None and leaders > len(part.nodes):
        raise ValueError(
            f"role.leaders: {leaders} leaders need at least as many nodes, not {len(part.nodes)}"
        )
    return replace(part, leaders=leaders, overlap_s=role.overlap_s)


def _check_references(recipe: Recipe, earlier: Sequence[str], parts: Sequence[str]) -> None:
    """A part waits only for those above it, so parts never wait for each other."""
    for name in recipe.after:
        if name in parts and name not in earlier:
            raise ValueError(f"after: a part can wait only for parts above it, and {name} is not")
        if name not in (valid := [FIRST, *earlier]):
            raise ValueError(f"after: there is no {name!r}{choices(name, valid)}")
    for name, one in recipe.lists.items():
        if one.of not in (valid := ["all", "others", *parts]):
            raise ValueError(f"lists.{name}.of: there is no {one.of!r}{choices(one.of, valid)}")


def _words(args: Sequence[str]) -> tuple[str, ...]:
    return tuple(map(str, words_of(args) if isinstance(args, str) else args))


def _properties(given: Mapping[str, object]) -> dict[str, str]:
    return {key: _property(key, value) for key, value in given.items()}


def size_for(server: Server, asked: int) -> int:
    """Return the number of nodes. With parts, only the recipe's own and the default may be asked for."""
    if asked != DEFAULT_NODES:
        check_size(server, asked)
    return server.size or asked


def check_size(server: Server, asked: int) -> None:
    """Raise `UsageError` if a number of nodes that the user has given is not that of the parts."""
    if server.size not in (None, asked):
        raise UsageError(
            f"{server.name} has {server.size} nodes ({describe_sizes(server.parts)}), not {asked};"
            " leave out the number, or change `nodes` in the recipe's parts"
        )


def spec_for(server: Server, spec: ClusterSpec) -> ClusterSpec:
    """Return the spec of a cluster of this server. Raises `UsageError`."""
    api = server.recipe.api
    if other := next((one for one in spec.apis if one != api), None):
        if spec.server not in ("", server.name):
            ran = f"its nodes ran {spec.server}, not {server.name}"
            raise UsageError(
                f"data directory {spec.data_dir}: {ran}; choose another --name or --data"
            )
        raise UsageError(f"--{other}: the server {server.name} does not have that API")
    parts, role = server.parts, server.recipe.role
    if role and (role.leaders != 1 or role.overlap_s is not None):
        try:
            parts = (_part("", spec.node_ids, server.recipe),)
        except ValueError as error:
            raise UsageError(f"{server.origin}: {error}; start more nodes with -n") from None
    return replace(
        spec,
        nodes=size_for(server, spec.nodes),
        parts=parts,
        declared=server.declared,
        server=server.name,
        etcd=api == "etcd",
        kafka=api == "kafka",
        stop_timeout_ms=ceil(server.recipe.stop_timeout_s * 1000),
        start_timeout_ms=ceil(server.recipe.start_timeout_s * 1000),
    )


def _recipe_and_place(which: str) -> tuple[Path, Path | None]:
    """Return the recipe, and the installation if the user has named one."""
    if which in APIS:
        return RECIPES / f"{which}.toml", None
    path = Path(os.path.expanduser(which))
    if path.suffix.lower() == ".toml":
        return path, None
    if which:
        for program in (path, path / "etcd", path / "bin" / "etcd"):
            if "etcd" in program.name and os.path.isfile(program):
                if not os.access(program, os.X_OK):
                    raise UsageError(f"--server {program}: is not executable")
                return RECIPES / "etcd.toml", program.absolute()
    if which and os.path.isdir(path):
        return RECIPES / "kafka.toml", path.absolute()
    problem = "is not named like etcd" if os.path.exists(which) else "there is no such file"
    is_recipe = os.path.isfile(f"{path}.toml")
    hint = f" (did you mean '{which}.toml'?)" if is_recipe else did_you_mean(which, APIS)
    raise UsageError(
        f"--server {which}: {problem}{hint}; give etcd, kafka, the path of"
        " either, or a recipe FILE.toml (docs/reference/recipes.md)"
    )


def _installation(recipe: Recipe, place: Path | None) -> dict[str, str]:
    """Return the placeholders that depend on where a server is installed."""
    if recipe.api == "kafka" and any("classpath" in names_in(x) for _, x in recipe.templates()):
        try:
            found = kafka.values(place)
        except LookupError as error:
            raise MissingServerError(str(error)) from None
        return found if recipe.program == ("java",) else {"classpath": found["classpath"]}
    return {"program": str(place)} if place and recipe.api == "etcd" else {}


def _property(key: str, value: object) -> str:
    text = str(value).lower() if isinstance(value, bool) else str(value)
    if not re.fullmatch(r"[^\s=]+", key) or not text.isprintable():
        raise UsageError(f"--property {key!r}: write NAME=VALUE, on one line")
    return text


def _check_placeholders(
    recipe: Recipe, given: list[str], parts: Mapping[str, Recipe]
) -> dict[str, str]:
    """Raise ValueError for an unknown placeholder. Return those of the environment."""
    given = [*given, *(f"parts.{name}.{port}" for name in parts for port in parts[name].ports)]
    every = [*given, *node_placeholders(recipe), *(f"lists.{name}" for name in recipe.lists)]
    of_lists = {
        f"lists.{name}.each": [*given, *node_placeholders(parts.get(one.of, recipe))]
        for name, one in recipe.lists.items()
    }
    variables = {}
    for key, template in recipe.templates():
        valid = of_lists.get(key, every)
        for name in names_in(template):
            if name.startswith("env."):
                if (value := os.environ.get(name[4:])) is None:
                    raise _missing(f"{key} needs the variable {name[4:]}, which is not set", recipe)
                variables[name] = value
            elif name.startswith(FOUND):  # `check_found` knows where it has a value
                continue
            elif name == "args":
                raise ValueError(f"{key}: {ARGS} must be a whole word of a command")
            elif name not in valid and f"${{{name}}}" in template:
                raise ValueError(
                    f"{key}: write {{env.{name}}} for a variable of the environment,"
                    f" or ${{{{{name}}}}} for the text ${{{name}}}"
                )
            elif name not in valid:
                raise ValueError(f"{key}: there is no placeholder {{{name}}}{choices(name, valid)}")
    return variables


def _check_listeners(recipe: Recipe) -> None:
    """Raise ValueError if a server is told its advertised port, but not where to listen."""
    if not recipe.ports:
        raise ValueError('missing key ports; only network = "packets" needs none')
    uses = [(key, name) for key, text in recipe.templates() for name in names_in(text)]
    used = {name for _, name in uses}
    for key, name in uses:
        side, _, port = name.partition(".")
        if side == "port" and not key.startswith("lists.") and f"listen.{port}" not in used:
            advice = f"make the server listen on {{listen.{port}}}"
            raise ValueError(f"{key}: {{{name}}} belongs to the proxy; {advice}")


def _check_additions(recipe: Recipe, args: Sequence[str], properties: Mapping[str, str]) -> None:
    takes_args = any(ARGS in words_of(command) for _, command in recipe.all_commands())
    takes_properties = any("properties" in names_in(text) for _, text in recipe.templates())
    if args and not takes_args:
        advice = "; use --property NAME=VALUE" if takes_properties else ""
        raise ValueError(f"run: no command has {ARGS}, so there is no place for {args[0]}{advice}")
    if properties and not takes_properties:
        advice = "; give flags after --" if takes_args else ""
        raise ValueError(
            f"file: no file contains {{properties}}, so --property has no place{advice}"
        )


def _programs(recipe: Recipe, values: Mapping[str, str], directory: Path) -> dict[str, str]:
    found = {}
    for key, command in recipe.all_commands():
        first = words_of(command)[0]
        if late := [name for name in names_in(first) if name not in values]:
            advice = "a program is on PATH or beside the recipe, and never in the data directory"
            raise ValueError(f"{key}: {{{late[0]}}} cannot name the program; {advice}")
        found[first] = _program([fill(first, values)], directory, recipe)
        known = [
            fill(x, values) if values.keys() >= {*names_in(x)} else x for x in words_of(command)
        ]
        check_scripts([found[first], *known[1:]], _NO_FILES)
    return found


def _program(names: Sequence[str], directory: Path, recipe: Recipe) -> str:
    """Return the first program that exists. A name with a slash is relative to the recipe."""
    places = [str(directory / os.path.expanduser(x)) if os.sep in x else x for x in names]
    for place in places:
        if found := shutil.which(place):
            return os.path.abspath(found)
    problem = "is not an executable file" if os.sep in places[0] else "is not on PATH"
    raise _missing(f"{' or '.join(places)} {problem}", recipe)


def _missing(problem: str, recipe: Recipe) -> MissingServerError:
    how = " ".join(recipe.install.split())
    advice = f"to install it: {how}" if how else "install the server, or correct the recipe"
    return MissingServerError(f"{problem}; {advice}")
