"""The format of a recipe's probes, `[ready]` and `[role]`, and its checks. Every mistake names its key."""

import re
from collections.abc import Iterator
from typing import Annotated, Literal

import msgspec

from cluster.common.text.suggestions import choices


class Probe(msgspec.Struct, frozen=True):
    """A question to a server: a connection, some bytes, an HTTP request, or a command."""

    port: str = ""
    send: str = ""
    get: str = ""
    command: str | tuple[str, ...] = ""
    expect: str = ""
    send_hex: str = ""
    """Bytes for a binary protocol. Each byte of the answer is then one character for the patterns."""


class RoleProbe(Probe, frozen=True, kw_only=True):
    """`[role]`. Its texts are regular expressions for the answer."""

    leader: str
    term: str = ""
    commit: str = ""
    leaders: Annotated[int, msgspec.Meta(ge=1)] | Literal["many"] = 1
    """How many nodes lead at once in a healthy system: one for each shard."""
    overlap_s: Annotated[float, msgspec.Meta(ge=0)] | None = None
    """For how long a right program may have more leaders than that."""


def probe_templates(key: str, probe: Probe) -> Iterator[tuple[str, str]]:
    """Yield each text of a probe that may have placeholders, with its key; not its command."""
    yield from ((f"{key}.send", probe.send), (f"{key}.get", probe.get))
    yield from ((f"{key}.{name}", text) for name, text in _patterns(probe).items())


def check_probe(key: str, probe: Probe, ports: tuple[str, ...]) -> None:
    """Raise ValueError for a mistake in a probe."""
    if probe.port and probe.port not in ports:
        raise ValueError(f"{key}.port: there is no {probe.port!r}{choices(probe.port, ports)}")
    if sum(map(bool, (probe.send, probe.send_hex, probe.get, probe.command))) > 1:
        raise ValueError(f"{key}: give only one of send, get and command, or send_hex")
    if probe.send_hex and not re.fullmatch(r"\s*([0-9a-fA-F]{2}\s*)+", probe.send_hex, re.ASCII):
        raise ValueError(
            f'{key}.send_hex: give two hexadecimal digits for each byte, as in "00 dd"'
        )
    if probe.get and not probe.get.startswith("/"):
        raise ValueError(f"{key}.get: give only the path, such as /health")
    if isinstance(probe, RoleProbe) and not probe.leader:
        raise ValueError("role.leader: is empty")
    for name, pattern in _patterns(probe).items():
        try:
            groups = re.compile(pattern).groups
        except (re.error, OverflowError) as error:
            raise ValueError(f"{key}.{name}: is not a valid regular expression: {error}") from None
        if name in ("term", "commit") and groups != 1:
            raise ValueError(f"{key}.{name}: needs one group for the number, as in '{name}:(\\d+)'")


def _patterns(probe: Probe) -> dict[str, str]:
    names = "expect", "leader", "term", "commit"
    return {name: pattern for name in names if (pattern := getattr(probe, name, ""))}
