"""What an entry does, in words: in full for the WAL tools, and briefly for pictures of the log."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from node.kv import model
from node.kv.commands import (
    ENTRY_HEADER_BYTES,
    LEDGER_NONCE,
    Command,
    Opcode,
    decode,
    renews_leases,
    unpack_membership,
)
from node.raft.types import Buffer, Membership

PARTS_SHOWN: Final = 4
"""The text of a transaction names this many of its parts, and counts the others."""


class Action(NamedTuple):
    """What an entry or another record does. Users' bytes stay in `operands`, because each display escapes them itself."""

    kind: str
    template: str
    """For `str.format`, with the operands."""
    brief: str = ""
    """A shorter template, such as "{}←{}"; empty if the kind says enough."""
    operands: tuple[Buffer, ...] = ()
    key: bytes | None = None
    end: bytes = b""
    """With `key`, a range of keys as in etcd."""
    parts: Sequence[Action] = ()

    @classmethod
    def plain(cls, kind: str, text: str) -> Action:
        """Return an action with a fixed text, which has no operands."""
        return cls(kind, text.replace("{", "{{").replace("}", "}}"))

    def text(self, show: Callable[[Buffer], str]) -> str:
        """Describe the action in full, with its first PARTS_SHOWN parts. `show` turns a key or a value into text."""
        words = self.template.format(*map(show, self.operands))
        if not self.parts:
            return words
        parts = [part.text(show) for part in self.parts[:PARTS_SHOWN]]
        if len(self.parts) > PARTS_SHOWN:
            parts.append(f"and {len(self.parts) - PARTS_SHOWN} more")
        return f"{words} [{'; '.join(parts)}]"

    def with_parts(self) -> Iterator[Action]:
        """Yield this action, and all that are nested in it."""
        yield self
        for part in self.parts:
            yield from part.with_parts()

    def uses(self, key: bytes) -> bool:
        """Tell whether this action itself names a key, or a range with it."""
        return self.key is not None and self.key <= key < model.upper_bound(self.key, self.end)


def action_of(entry: Buffer) -> Action:
    """Describe an entry of a Raft log. An entry that the state machine would refuse has the kind "data"."""
    command = decode(entry, 0, len(entry))
    if command is not None:
        with suppress(ValueError):  # the request or the membership is malformed
            if entry[0] == Opcode.MEMBERSHIP:
                members = unpack_membership(bytes(entry[ENTRY_HEADER_BYTES:]))
                return Action("membership", f"membership: {membership_words(members)}", "members")
            return _of_command(command)
    return Action("data", "data {}", "invalid", (entry,))


def membership_words(members: Membership) -> str:
    """Return the roles of a group's nodes, such as "voters n1,n2; learners n3"."""
    roles = {
        "voters": members.voters,
        "old voters": members.outgoing,
        "next voters": members.incoming,
        "learners": members.permanent_learners,
    }
    return "; ".join(
        f"{role} {','.join(f'n{node}' for node in nodes)}" for role, nodes in roles.items() if nodes
    )


def _of_command(command: Command) -> Action:
    """Describe a decoded entry."""
    opcode, session, _, _, key, expected, value, nested = command
    match opcode:
        case Opcode.PUT:
            return Action("put", "put {} = {}", "{}←{}", (key, value), key)
        case Opcode.DELETE:
            return _of_request(model.Delete(key))
        case Opcode.CAS:
            words = "cas {} = {} if " + ("absent" if expected is None else "it is {}")
            return Action("cas", words, "cas {}←{}", (key, value, expected or b""), key)
        case Opcode.BATCH:
            parts = [_of_command(inner) for inner in nested]
            return Action("txn", "atomic batch", f"batch of {len(parts)}", parts=parts)
        case Opcode.REQUEST:
            return _of_request(model.unpack_write(bytes(value)))
        case Opcode.OPEN_SESSION:
            is_ledger = value == LEDGER_NONCE
            return Action("session", "start the ledger" if is_ledger else "open a client session")
        case Opcode.CLOSE_SESSION:
            return Action("session", f"close client session {session}", "close")
    # Only a no-op is left. Its `value` is empty unless it has flags or settings.
    return Action("no-op", "no-op of a new leader" if value and renews_leases(value) else "no-op")


def _of_request(request: model.Write) -> Action:
    """Describe a request of etcd's model, or a step of a transaction."""
    name = type(request).__name__.lower()
    match request:
        case model.Put(key, value, lease):
            words = "put {}, same value" if request.keep_value else "put {} = {}"
            words += f" with lease {lease:x}" if lease else ""
            return Action("put", words, "" if request.keep_value else "{}←{}", (key, value), key)
        case model.Delete(key, end):
            brief = "del range" if end else "del {}"
            return Action("delete", f"delete {_range_template(end)}", brief, (key, end), key, end)
        case model.Select(key, end):
            return Action("get", f"get {_range_template(end)}", name, (key, end), key, end)
        case model.Txn(compares, then, otherwise):
            branches = {
                "if": [*map(_of_compare, compares)],
                "then": [*map(_of_request, then)],
                "else": [*map(_of_request, otherwise)],
            }
            parts = [Action("txn", word, parts=steps) for word, steps in branches.items() if steps]
            return Action("txn", "txn", parts=parts)
        case model.Compact(revision):
            return Action("compact", f"compact the history before revision {revision}")
        case model.Grant(ttl_s, lease):
            which = f"lease {lease:x}" if lease else "a lease"
            return Action("lease", f"grant {which} for {ttl_s} s", name)
        case model.Revoke(lease) | model.KeepAlive(lease) | model.TimeToLive(lease):
            verb = {"keepalive": "renew", "timetolive": "look up"}.get(name, name)
            return Action("lease", f"{verb} lease {lease:x}", name)
        case model.Alarm(_, kind, raised):
            return Action("alarm", f"{'raise' if raised else 'clear'} alarm {kind}")
        case model.Access(version):  # the accounts have password hashes
            return Action("auth", f"store users and roles, version {version}", name)


def _of_compare(compare: model.Compare) -> Action:
    """Describe a condition of a transaction, such as "version of KEY = 3"."""
    # The doubled braces leave "{2}" in the template, which `Action.text` fills with the third operand.
    template = f"{compare.field} of {_range_template(compare.end)} {compare.relation} {{2}}"
    operand = compare.operand if isinstance(compare.operand, bytes) else b"%d" % compare.operand
    operands = (compare.key, compare.end, operand)
    return Action("txn", template, operands=operands, key=compare.key, end=compare.end)


def _range_template(end: bytes) -> str:
    """Return the template that names a key or a range. Operand 0 is the key, and operand 1 is `end`."""
    if end == model.TO_THE_END:
        return "keys from {0}"
    return "keys from {0} below {1}" if end else "{0}"
