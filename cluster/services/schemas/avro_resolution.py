"""Tells whether one Avro schema can read the records of another, as Java's `SchemaCompatibility` does.

See "Schema Resolution" in Avro's specification.
"""

from typing import Final

from cluster.services.schemas.avro_types import Type, strings_in

STEPS_MAX: Final = 1_000_000
"""A few seconds. Only unions of about a thousand types need more, because each branch is tried with each."""
_PROMOTED_FROM: Final = {
    "long": ("int",), "float": ("int", "long"), "double": ("int", "long", "float"),
    "bytes": ("string",), "string": ("bytes",),
}  # fmt: skip


class TooComplexError(Exception):
    """The comparison has reached `STEPS_MAX`."""


class _AmbiguousError(Exception):
    """Java ends the whole comparison here, even if another branch of a union would fit."""


def why_unreadable(reader: Type, writer: Type) -> str:
    """Return the first problem, or "". Raises `TooComplexError` or RecursionError."""
    try:
        return _Comparison().problem(reader, writer)
    except _AmbiguousError as error:
        return str(error)


class _Comparison:
    def __init__(self) -> None:
        self._known: dict[tuple[Type, Type], str] = {}
        """A pair of named types that is being compared counts as compatible, which ends cycles."""
        self._steps = 0

    def problem(self, reader: Type, writer: Type) -> str:
        self._spend(1)
        if writer.kind == "union":
            return self._first([self.problem(reader, each) for each in writer.children])
        if reader.kind == "union":
            if any(not self.problem(each, writer) for each in reader.children):
                return ""
            return f"missing union branch (no branch reads {writer.name or writer.kind:.200})"
        if reader.kind != writer.kind:
            if writer.kind in _PROMOTED_FROM.get(reader.kind, ()):
                return ""
            return f"type mismatch ({reader.kind} cannot read {writer.kind})"
        if reader.children:
            return self.problem(reader.children[0], writer.children[0])
        if reader.name and (reader, writer) not in self._known:
            self._known[reader, writer] = ""
            self._known[reader, writer] = self._named(reader, writer)
        return self._known.get((reader, writer), "")

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > STEPS_MAX:
            raise TooComplexError

    @staticmethod
    def _first(problems: list[str]) -> str:
        """All are computed first, because a later one may be an `_AmbiguousError`."""
        return next(filter(None, problems), "")

    def _named(self, reader: Type, writer: Type) -> str:
        problems = []
        ours, theirs = reader.name.rpartition(".")[2], writer.name.rpartition(".")[2]
        if ours != theirs and writer.name not in reader.aliases:
            problems.append(f"name mismatch (expected: {writer.name:.200})")
        if reader.kind == "fixed" and (size := writer.given["size"]) != reader.given["size"]:
            problems.append(
                f"fixed size mismatch (expected: {size}, found: {reader.given['size']})"
            )
        if reader.kind == "enum":
            known, written = (set(strings_in(x.given, "symbols")) for x in (reader, writer))
            self._spend(len(known) + len(written))
            default = reader.given.get("default")
            if written - known and not (isinstance(default, str) and default in known):
                problems.append(f"missing enum symbols ({', '.join(sorted(written - known)):.200})")
        for name, field in reader.fields.items():
            names = [name, *dict.fromkeys(strings_in(field.given, "aliases"))]
            self._spend(len(names))
            matches = [writer.fields[x] for x in names if x in writer.fields]
            if len(matches) > 1:
                raise _AmbiguousError(
                    f"ambiguous field ({name:.200} and its aliases match several fields)"
                )
            if matches and (problem := self.problem(field.type, matches[0].type)):
                problems.append(f"{problem} in the field {name:.200}"[:1_000])
            elif not matches and "default" not in field.given:
                problems.append(f"reader field missing default value ({name:.200})")
        return self._first(problems)
