"""Chooses the installation of raftdeck whose libraries the gateways of an API use.

Theory of operation. The extras `etcd` and `kafka` need recent versions of the very libraries that a user's project
may pin, because they are the clients that it tests. But a gateway is a process of its own. So if this installation
does not have the extra in supported versions, the launcher asks each `raftdeck` on PATH to describe itself. The
gateways then run in the interpreter of the first one that has the extra and the same code. The code must be the same
because neither `gateway_channel` nor the requests to the nodes have a version.

The launcher runs the command, and does not read it, because it may be a shim or a shell script.
"""

import os
import shutil
import subprocess
import sysconfig
from typing import Final

import msgspec

from cluster.common.exits import Exit
from cluster.common.files.endpoints import APIS, Api
from cluster.emulator.supervisor.children.child import cause_in
from cluster.emulator.supervisor.children.description import (
    GATEWAY_MODULES,
    Description,
    code_digest,
    own_version,
)
from cluster.emulator.supervisor.children.environment import foreign_environment
from cluster.emulator.supervisor.children.installation import Installation
from wal.common import extras

ANSWER_TIMEOUT_S: Final = 30.0
"""An answer takes a fraction of a second, but several seconds if Python must first compile the modules."""


class _UnfitError(Exception):
    """Another installation cannot run our gateways. The text continues a sentence that begins with its command."""


def installation_for(api: Api, *, install: bool = True) -> Installation | None:
    """Return the other installation that must run the gateways of `api`, or None if this one has their libraries.

    `install` is that of `extras.require`. Raises `ExtraError` if no installation fits.
    """
    try:
        extras.require(api, GATEWAY_MODULES[api], install=install)
    except extras.ExtraError as own_error:
        reasons = []
        for command in _other_commands():
            try:
                return _fitting_installation(command, api)
            except _UnfitError as error:
                reasons.append(f"{command} {error}")
        raise _refusal(api, own_error, reasons) from None
    return None


def _other_commands() -> list[str]:
    """Return the path of each `raftdeck` on PATH, in that order. Links to the same file count once."""
    by_target: dict[str, str] = {}
    for directory in os.get_exec_path():
        if command := shutil.which("raftdeck", path=directory):
            by_target.setdefault(os.path.realpath(command), os.path.abspath(command))
    # Our own command can give another answer only if the clashing library comes from PYTHONPATH, which it does not get.
    if not os.environ.get("PYTHONPATH"):
        own_command = os.path.join(sysconfig.get_path("scripts"), "raftdeck")
        by_target.pop(os.path.realpath(own_command), None)
    return list(by_target.values())


def _fitting_installation(command: str, api: Api) -> Installation:
    """Return the installation of `command`, if it can run our gateways of `api`. Raises `_UnfitError`."""
    description = _ask_description(command)
    version = description.version if description else _ask_version(command)
    if version != own_version():
        raise _UnfitError(f"is version {version}, but this raftdeck is version {own_version()}")
    if description is None or description.code != code_digest():
        raise _UnfitError(
            f"is also version {version}, but its code differs, so install both from the same commit"
        )
    if problem := description.problems.get(api):
        raise _UnfitError(f"lacks the extra [{api}]: {problem}")
    return description.installation


def _ask_description(command: str) -> Description | None:
    """Return what `command` says about itself; None if it does not know the question. Raises `_UnfitError`."""
    answer = _ask(command, "--describe-installation")
    if answer.returncode == Exit.USAGE:
        return None
    try:
        return msgspec.json.decode(_last_line(answer), type=Description)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None


def _ask_version(command: str) -> str:
    """Return the version of `command`, which every release can tell. Raises `_UnfitError`."""
    name, _, version = _last_line(_ask(command, "--version")).partition(b" ")
    if name != b"raftdeck":
        raise _UnfitError("does not tell its version")
    return version.decode(errors="replace")


def _ask(command: str, option: str) -> subprocess.CompletedProcess[bytes]:
    """Run `command` in the environment that its gateways would get. Raises `_UnfitError`."""
    try:
        return subprocess.run(
            [command, option],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            env=foreign_environment(),
            timeout=ANSWER_TIMEOUT_S,
            check=False,
        )
    except OSError as error:  # for example, its interpreter has been removed
        raise _UnfitError(f"does not start: {error.strerror}") from None
    except subprocess.TimeoutExpired:
        raise _UnfitError(f"did not answer within {ANSWER_TIMEOUT_S:g} s") from None


def _last_line(answer: subprocess.CompletedProcess[bytes]) -> bytes:
    """Return a command's answer without what a shim has printed before it. Raises `_UnfitError` if it has failed."""
    if answer.returncode != 0:
        cause = cause_in(answer.stderr) or "it printed no error"
        raise _UnfitError(f"ended with exit {answer.returncode}: {cause}")
    return answer.stdout.strip().rpartition(b"\n")[2]


def _refusal(api: Api, own_error: extras.ExtraError, reasons: list[str]) -> extras.ExtraError:
    """Return the error for an API that no installation can serve. `reasons` has one text for each other one."""
    if own_error.is_missing:  # nothing clashes, so the simplest remedy is to add the extra here
        return extras.ExtraError("; ".join([own_error.problem, *reasons]), own_error.remedy)
    problem = "; ".join([own_error.problem, *(reasons or ["PATH has no other raftdeck"])])
    remedy = (
        f"the {api} gateways can take their libraries from a separate installation on PATH\n"
        f"  to keep your versions, run: {extras.separate_install_command(APIS)}\n"
        "  (if you have done that, put it on PATH: pipx ensurepath)\n"
        f"  to replace them, {own_error.remedy}"
    )
    return extras.ExtraError(problem, remedy, is_missing=False)
