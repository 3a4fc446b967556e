"""Turns the value of `--server` into a `Server`. The launcher does this, before anything is started or stored."""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import ceil
from pathlib import Path
from typing import Final

from cluster.kinds.server import kafka
from cluster.kinds.server.placeholders import Server, fill, node_placeholders
from cluster.kinds.server.recipe import ARGS, Recipe, names_in, read_recipe, words_of
from cluster.spec import ClusterSpec
from cluster.system.endpoints import APIS
from cluster.system.exits import UnfitEnvironmentError, UsageError
from cluster.system.suggestions import choices, did_you_mean

RECIPES: Final = Path(__file__).with_name("recipes")


class MissingServerError(UnfitEnvironmentError):
    """The program of a server is not installed. The text says how to install it."""


def find_server(
    which: str | os.PathLike[str],
    args: Sequence[str] = (),
    properties: Mapping[str, object] | None = None,
) -> Server:
    """Find "etcd", "kafka", the path of either, or a recipe. Raises `CommandError`."""
    path, place = _recipe_and_place(os.fspath(which))
    if properties and path == RECIPES / "etcd.toml":
        raise UsageError("etcd does not support --property; give flags after --")
    recipe = read_recipe(path)
    directory = path.absolute().parent
    values = {"recipe_dir": str(directory)} | _installation(recipe, place)
    texts = {key: _property(key, value) for key, value in (properties or {}).items()}
    words = tuple(map(str, words_of(args) if isinstance(args, str) else args))
    try:
        values |= _check_placeholders(recipe, [*values, *["program"] * bool(recipe.program)])
        _check_listeners(recipe)
        _check_additions(recipe, words, texts)
        if recipe.program and "program" not in values:
            values["program"] = _program(recipe.program, directory, recipe)
        programs = _programs(recipe, values, directory)
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from None
    name = re.sub(r"[^a-z0-9_]+", "-", path.stem.lower()).strip("-_")[:32] or "server"
    origin = str(which if which in APIS else place or path.absolute())
    return Server(
        name, recipe, values, programs, words, texts, os.environ.get("PYTHONPATH"), origin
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
    return replace(
        spec,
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
    for program in (path, path / "etcd", path / "bin" / "etcd") if which else ():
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


def _check_placeholders(recipe: Recipe, given: list[str]) -> dict[str, str]:
    """Raise ValueError for an unknown placeholder. Return those of the environment."""
    plain = [*given, *node_placeholders(recipe)]
    every = [*plain, *(f"lists.{name}" for name in recipe.lists)]
    variables = {}
    for key, template in recipe.templates():
        valid = plain if key.startswith("lists.") else every
        for name in names_in(template):
            if name.startswith("env."):
                if (value := os.environ.get(name[4:])) is None:
                    raise _missing(f"{key} needs the variable {name[4:]}, which is not set", recipe)
                variables[name] = value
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
    uses = [(key, name) for key, text in recipe.templates() for name in names_in(text)]
    used = {name for _, name in uses}
    for key, name in uses:
        side, _, port = name.partition(".")
        if side == "port" and not key.startswith("lists.") and f"listen.{port}" not in used:
            advice = f"make the server listen on {{listen.{port}}}"
            raise ValueError(f"{key}: {{{name}}} belongs to the proxy; {advice}")


def _check_additions(recipe: Recipe, args: Sequence[str], properties: Mapping[str, str]) -> None:
    takes_args = any(ARGS in words_of(command) for _, command in recipe.commands())
    takes_properties = any("properties" in names_in(text) for _, text in recipe.templates())
    if args and not takes_args:
        advice = "; use --property NAME=VALUE" * takes_properties
        raise ValueError(f"run: no command has {ARGS}, so there is no place for {args[0]}{advice}")
    if properties and not takes_properties:
        advice = "; give flags after --" * takes_args
        raise ValueError(
            f"file: no file contains {{properties}}, so --property has no place{advice}"
        )


def _programs(recipe: Recipe, values: Mapping[str, str], directory: Path) -> dict[str, str]:
    found = {}
    for key, command in recipe.commands():
        first = words_of(command)[0]
        if late := [name for name in names_in(first) if name not in values]:
            advice = "a program is on PATH or beside the recipe, and never in the data directory"
            raise ValueError(f"{key}: {{{late[0]}}} cannot name the program; {advice}")
        found[first] = _program([fill(first, values)], directory, recipe)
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
