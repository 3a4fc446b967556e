"""The format of a recipe (docs/reference/recipes.md), and its checks. Every mistake names its key."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Annotated, Any, Final, Literal

import msgspec

from cluster.common.exits import UsageError
from cluster.common.files.endpoints import Api
from cluster.common.text.documents import prepared
from cluster.common.text.plain import parse_toml, read_text
from cluster.kinds.server.cut_off import CutOff, check_cut_off
from cluster.kinds.server.fault_format import (
    Call,
    Fault,
    Proof,
    Start,
    call_commands,
    call_templates,
    calls_of,
    check_calls,
    check_found,
    check_patterns,
)
from cluster.kinds.server.probe_format import Probe, RoleProbe, check_probe, probe_templates

RECIPES: Final = Path(__file__).with_name("recipes")
RECIPE_BYTES_MAX: Final = 16 << 10
"""A recipe travels as JSON in a node's configuration, which has at most 64 KiB."""
PORTS_MAX: Final = 8
PLACEHOLDER: Final = re.compile(r"\{(\{[A-Za-z][\w.-]*\})\}|\{([A-Za-z][\w.-]*)\}")
"""`{{name}}` is the text `{name}`. All other braces are plain text, because many configuration files have them."""
ARGS: Final = "{args}"
OVERLAP_S_MAX: Final = 3_600
"""The longest fault."""
FIRST: Final = "first"
START_TIMEOUT_S_MAX: Final = 180
_NAME_PORTS: Final = f'ports: give 1 to {PORTS_MAX} different names, as in ["client", "peer"]'
_READ_PORTS: Final = {"etcd": "peer", "kafka": "controller"}
_NAME: Final = re.compile(r"[A-Za-z][\w-]{0,31}")

Nodes = Literal["all", "first", "others"]
Network = Literal["proxy", "packets"]
Words = str | tuple[str, ...]


class Command(msgspec.Struct, frozen=True):
    """A `[[run]]` or `[[setup]]`."""

    command: Words
    on: Nodes = "all"
    env: dict[str, str] = {}


class InitCommand(Command, frozen=True):
    """An `[[init]]`. It runs once in the life of a cluster, after all nodes have started."""

    on: Nodes = "first"


class File(msgspec.Struct, frozen=True):
    """A `[[file]]`. With `keep` it is written only once, for a server that rewrites it."""

    path: str
    text: str
    on: Nodes = "all"
    keep: bool = False


class NodeList(msgspec.Struct, frozen=True):
    """A `[lists.NAME]`: a text with one item for each node."""

    each: str
    of: str = "all"
    """Or "others", or the name of a part."""
    join: str = ","
    words: bool = False
    """Whether each item is an argument of its own where the list is a whole word of a command."""


class Setting(msgspec.Struct, frozen=True, omit_defaults=True):
    """A `[search.settings.NAME]`: a safe choice that makes rare code common."""

    args: Words = ""
    properties: dict[str, str | int | float | bool] = {}
    other_args: tuple[Words, ...] = ()
    """The spellings of other versions. If the nodes do not start with one, the search tries the next."""


class LogCut(msgspec.Struct, frozen=True, omit_defaults=True):
    """`[search.log_cut]`: how a node that is away comes to need a snapshot."""

    settings: tuple[str, ...] = ()
    action: str = ""
    """It makes the log grow quickly."""
    sign: str = ""
    """A regular expression for the output of a node that cuts its log. Without it, a file must shrink."""


class Search(msgspec.Struct, frozen=True, omit_defaults=True):
    """`[search]`, which only `test --search` reads."""

    settings: dict[str, Setting] = {}
    counts: dict[str, str] = {}
    """Regular expressions for the nodes' output, by the name under which the report counts them."""
    log_cut: LogCut = LogCut()


class Recipe(msgspec.Struct, frozen=True):
    """How to run one node of a server."""

    ports: tuple[str, ...] | dict[str, Annotated[int, msgspec.Meta(ge=1, le=65_535)]] = ()
    """The names, perhaps with the numbers that they have on the network "packets"."""
    run: tuple[Command, ...] = ()
    program: tuple[str, ...] = ()
    install: str = ""
    api: Api | None = None
    setup: tuple[Command, ...] = ()
    file: tuple[File, ...] = ()
    lists: dict[str, NodeList] = {}
    ready: Probe | None = None
    role: RoleProbe | None = None
    start_timeout_s: Annotated[float, msgspec.Meta(gt=0, le=START_TIMEOUT_S_MAX)] = 30
    stop_timeout_s: Annotated[float, msgspec.Meta(ge=0.001, le=60)] = 5
    init: tuple[InitCommand, ...] = ()
    after: tuple[str, ...] = ()
    """What a node waits for before it starts: "first", or the names of parts."""
    start: tuple[Start, ...] = ()
    faults: dict[str, Fault] = {}
    digest: Proof | None = None
    version: Proof | None = None
    network: Network | None = None
    cut_off: CutOff | None = None
    search: Search = Search()

    def calls(self) -> Iterator[tuple[str, Call]]:
        """Yield each step and proof of the faults, each `[[start]]` and each query, with its place."""
        yield from calls_of(self.faults, self.start)
        yield from self.queries()

    def queries(self) -> Iterator[tuple[str, Proof]]:
        """Yield `[digest]` and `[version]` with their keys."""
        return ((key, x) for key, x in (("digest", self.digest), ("version", self.version)) if x)

    @property
    def port_names(self) -> tuple[str, ...]:
        """The first is the port for clients."""
        return tuple(self.ports)

    def probes(self) -> Iterator[tuple[str, Probe]]:
        """Yield each probe with its key."""
        return ((key, one) for key, one in (("ready", self.ready), ("role", self.role)) if one)

    def steps(self) -> Iterator[tuple[str, Command]]:
        """Yield each `[[setup]]`, `[[run]]` and `[[init]]` with its place."""
        for table, steps in (("setup", self.setup), ("run", self.run), ("init", self.init)):
            yield from ((f"{table} {number}", step) for number, step in enumerate(steps, 1))

    def all_commands(self) -> Iterator[tuple[str, Words]]:
        """Yield each command with its key."""
        yield from ((f"{place} command", step.command) for place, step in self.steps())
        yield from ((f"{key}.command", one.command) for key, one in self.probes() if one.command)
        yield from call_commands(self.calls())

    def templates(self) -> Iterator[tuple[str, str]]:
        """Yield each text that may have placeholders, with its key."""
        for key, command in self.all_commands():
            yield from ((key, word) for word in words_of(command) if word != ARGS)
        for place, step in self.steps():
            yield from ((f"{place} env.{name}", text) for name, text in step.env.items())
        yield from ((f"file {number} text", one.text) for number, one in enumerate(self.file, 1))
        yield from ((f"lists.{name}.each", one.each) for name, one in self.lists.items())
        for key, probe in self.probes():
            yield from probe_templates(key, probe)
        yield from call_templates(self.calls(), words_of)


def words_of(command: Words) -> list[str]:
    """Split a command. This happens before placeholders are filled, so a value never becomes two words."""
    if not isinstance(command, str):
        return list(command)
    return shlex.split(command.replace("\\\n", " ").replace("\N{NO-BREAK SPACE}", " "))


def names_in(template: str) -> list[str]:
    """Return the names of the placeholders in a text."""
    return [name for _, name in PLACEHOLDER.findall(template) if name]


def read_document(path: Path) -> dict[str, Any]:
    """Read the TOML of a recipe. Raises `CommandError`."""
    try:
        return parse_toml(read_text(path, limit=RECIPE_BYTES_MAX), path)
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}") from None


def read_recipe(path: Path) -> Recipe:
    """Read and check a recipe without parts, except for its placeholders. Raises `CommandError`."""
    try:
        return recipe_of(read_document(path))
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from None


def recipe_of(document: dict[str, Any]) -> Recipe:
    """Check the tables of a recipe or of one part, except for their placeholders. Raises ValueError."""
    if "parts" in document:
        raise ValueError("parts: a part cannot have parts of its own")
    document = dict(document)
    for key, kind in (("lists", NodeList), ("faults", Fault)):
        if isinstance(tables := document.get(key), dict):
            own = {name: converted(x, kind, f"{key}.{name}") for name, x in tables.items()}
            document[key] = msgspec.to_builtins(own)
    if isinstance(search := document.get("search"), dict):
        _check_settings(search.get("settings"))
    if "run" not in document:
        converted(document, Recipe, "")  # it may be misspelled
        raise ValueError("missing key run")
    if document.get("ports") in ([], {}):
        raise ValueError(_NAME_PORTS)
    recipe = converted(document, Recipe, "")
    _check(recipe)
    _check_search(recipe)
    if recipe.cut_off:
        check_cut_off(recipe.cut_off)
        if found := PLACEHOLDER.search(recipe.cut_off.expect):
            raise ValueError(
                f"cut_off.expect: takes no placeholders; replace {found[0]} by a pattern such as .*"
            )
    return recipe


def converted[T](table: object, kind: type[T], place: str) -> T:
    """Turn a table into a struct. Raises ValueError, which names the key."""
    try:
        return msgspec.convert(prepared(table, kind, place), kind)
    except msgspec.ValidationError as error:
        problem, _, inner = str(error).replace("`", "").partition(" - at $")
        place += re.sub(r"\[(\d+)\]\.?", lambda item: f" {int(item[1]) + 1} ", inner)
        problem = problem.replace("Object missing required field", "missing key")
        raise ValueError(f"{place.strip('. ')}: {problem}".removeprefix(": ")) from None


def _check(recipe: Recipe) -> None:
    ports = recipe.port_names
    if not len(set(filter(_NAME.fullmatch, ports))) == len(ports) <= PORTS_MAX:
        raise ValueError(_NAME_PORTS)
    if isinstance(recipe.ports, dict) and len(set(recipe.ports.values())) < len(ports):
        raise ValueError("ports: two names have the same number")
    if recipe.api and (needed := _READ_PORTS[recipe.api]) not in ports:
        raise ValueError(f'ports: with api = "{recipe.api}", one must be named "{needed}"')
    if not all(recipe.program):
        raise ValueError("program: is empty")
    for nodes in ("first", "others"):
        if not any(step.on in ("all", nodes) for step in recipe.run):
            raise ValueError(f'run: no command has on = "{nodes}" or "all"')
    for key, command in recipe.all_commands():
        _check_command(key, command)
    for key, query in recipe.queries():
        _check_command(f"{key}.command", query.command)
        check_patterns(key, query)
    check_calls(recipe.faults, recipe.start, [x for y in recipe.run for x in words_of(y.command)])
    uses = ((key, name) for key, text in recipe.templates() for name in names_in(text))
    check_found(recipe.faults, recipe.start, uses)
    for number, file in enumerate(recipe.file, 1):
        path = PurePosixPath(file.path)
        if path.is_absolute() or not path.parts or ".." in path.parts or names_in(file.path):
            advice = "give a plain path within the node's directory, such as server.conf"
            raise ValueError(f"file {number} path: {file.path!r}: {advice}")
    for key, probe in recipe.probes():
        if recipe.api:
            raise ValueError(f"{key}: with `api`, raftdeck reads the status itself; remove one")
        check_probe(key, probe, ports)
    if recipe.role and (recipe.role.overlap_s or 0) > OVERLAP_S_MAX:
        advice = 'if any number of nodes may lead, write leaders = "many"'
        raise ValueError(f"role.overlap_s: expected at most {OVERLAP_S_MAX}; {advice}")
    if recipe.role and recipe.role.leaders != 1 and recipe.role.commit:
        raise ValueError(
            "role.commit: the indexes of several leaders cannot be compared; remove it"
        )


def _check_settings(table: object) -> None:
    """Convert each setting alone, because an error in the whole table does not name the key."""
    if not isinstance(table, dict):
        return
    for name, written in table.items():
        setting = converted(written, Setting, f"search.settings.{name}")
        if not _NAME.fullmatch(name) or not (setting.args or setting.properties):
            raise ValueError(
                f"search.settings.{name}: give it a plain name, and `args` or `properties`"
            )
        if setting.args:
            _check_command(f"search.settings.{name}.args", setting.args)
        for args in setting.other_args:
            _check_command(f"search.settings.{name}.other_args", args)


def _check_search(recipe: Recipe) -> None:
    search, cut = recipe.search, recipe.search.log_cut
    if unknown := {*cut.settings} - {*search.settings}:
        raise ValueError(f"search.log_cut.settings: there is no [search.settings.{min(unknown)}]")
    if cut.action and not (cut.action in recipe.faults and recipe.faults[cut.action].action):
        raise ValueError(
            f"search.log_cut.action: there is no [faults.{cut.action}] with action = true"
        )
    patterns = {f"counts.{name}": x for name, x in search.counts.items()}
    for name, pattern in (patterns | {"log_cut.sign": cut.sign}).items():
        try:
            re.compile(pattern)
        except (re.error, OverflowError) as error:
            raise ValueError(f"search.{name}: not a regular expression: {error}") from None


def _check_command(key: str, command: Words) -> None:
    try:
        words = words_of(command)
    except ValueError as error:
        raise ValueError(f"{key}: {str(error).lower()}") from None
    if not words or not words[0]:
        raise ValueError(f"{key}: is empty")
    if isinstance(command, str) and (signs := {"|", "&", "&&", ";", ">", ">>", "2>&1"} & {*words}):
        advice = "to pass it as an argument, write the command as a list"
        raise ValueError(f"{key}: no shell runs a command, so {min(signs)} does not work; {advice}")
