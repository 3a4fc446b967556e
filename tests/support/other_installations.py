"""A project whose libraries clash with the gateways', and other installations of raftdeck on its PATH."""

import os
import shlex
from functools import cache
from pathlib import Path

import msgspec

from cluster.emulator.supervisor.children.description import describe
from cluster.emulator.supervisor.children.installation import Installation

_PINS = {"kafka_python": "2.2.15", "protobuf": "3.20.3"}
_own_description = cache(describe)


def pin_project(directory: Path, monkeypatch) -> Path:
    """Let this process see old versions of the gateways' libraries, and an empty PATH. Return their directory."""
    libraries = directory / "libraries"
    for package, version in _PINS.items():
        (metadata := libraries / f"{package}-{version}.dist-info").mkdir(parents=True)
        (metadata / "METADATA").write_text(f"Name: {package}\nVersion: {version}\n")
    monkeypatch.syspath_prepend(libraries)
    monkeypatch.setenv("PATH", "")
    return libraries


def add_command(directory: Path, monkeypatch, script: str) -> Path:
    """Append a directory to PATH, in which `raftdeck` is this shell script. Return the command."""
    directory.mkdir()
    command = directory / "raftdeck"
    command.write_text(f"#!/bin/sh\n{script}\n")
    command.chmod(0o755)
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}{os.pathsep}{directory}")
    return command


def fake_command(directory: Path, monkeypatch, **differences) -> Path:
    """Append a `raftdeck` to PATH that describes itself as a wheel of our code with all extras, but for `differences`."""
    fields = {"installation": Installation(f"{directory}/python", "raftdeck."), "problems": {}}
    description = msgspec.structs.replace(_own_description(), **fields | differences)
    answer = shlex.quote(msgspec.json.encode(description).decode())
    return add_command(directory, monkeypatch, f"echo 'a shim says hello'; echo {answer}")
