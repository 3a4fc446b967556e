"""Turns a JSON value into a request, as etcd's gateway does. Every function raises ValueError.

By itself, protobuf's `json_format` would ignore an unknown name of an enumeration, and whatever is not base64. It also
takes 30.0 or "+30" for an integer. etcd 3.5 refuses these, and so does a `strict` port. A `realistic` port also
refuses what only etcd 3.6 refuses: " 30", a list of numbers for bytes, and null for a request.
"""

from __future__ import annotations

import base64
import json
import re
from typing import Any, Final, NoReturn

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor

_INTEGERS: Final = {
    FieldDescriptor.TYPE_INT64: ("int64", re.compile(r" *-?(0|[1-9][0-9]*) *")),
    FieldDescriptor.TYPE_UINT64: ("uint64", re.compile(r" *(0|[1-9][0-9]*) *")),
}


class RequestReader:
    """Reads the requests of one call."""

    def __init__(self, *, strict: bool, realistic: bool = False) -> None:
        self.decoder = json.JSONDecoder(parse_constant=_refuse_constant if strict else None)
        self._strict, self._realistic = strict, realistic

    def message(self, kind: Any, value: object) -> Any:
        """Return a message of the class `kind`."""
        try:
            known = (
                {} if value is None and not self._realistic else self._known(kind.DESCRIPTOR, value)
            )
            return json_format.ParseDict(known, kind())
        except (TypeError, OverflowError, json_format.ParseError) as error:
            raise ValueError(str(error)) from None

    def _known(self, descriptor: Any, value: object) -> dict[str, object]:
        """Return an object without its unknown fields, which etcd ignores."""
        if not isinstance(value, dict):
            raise ValueError(f"a {descriptor.name} must be a JSON object")
        known: dict[str, object] = {}
        for field in descriptor.fields:
            given = value.get(field.json_name, value.get(field.name))
            if isinstance(given, list) and field.type != field.TYPE_BYTES:
                known[field.name] = [self._checked(field, one) for one in given]
            elif given is not None:
                known[field.name] = self._checked(field, given)
        return known

    def _checked(self, field: Any, value: Any) -> object:
        if field.message_type is not None:
            return self._known(field.message_type, value)
        if field.type == field.TYPE_BYTES:
            return self._base64(field, value)
        if self._strict and type(value) is not int:
            _check_spelling(field, value)
        if self._realistic and field.type in _INTEGERS and " " in str(value):
            raise ValueError(f'the field "{field.name}" takes plain digits, without spaces')
        return value.strip(" ") if field.type in _INTEGERS and isinstance(value, str) else value

    def _base64(self, field: Any, value: Any) -> str:
        is_list = isinstance(value, list) and all(type(byte) is int for byte in value)
        if is_list and not self._realistic:  # as in Go
            return base64.b64encode(bytes(value)).decode()
        problem = ValueError(f'illegal base64 data in the field "{field.name}"')
        try:
            text: str = value.replace("\n", "").replace("\r", "")  # the tool base64 wraps its lines
            size = len(base64.b64decode(text, validate=True))
        except (ValueError, AttributeError):
            raise problem from None
        if self._strict and len(text) != (size + 2) // 3 * 4:  # Python ignores spare padding
            raise problem
        return text


def _check_spelling(field: Any, value: object) -> None:
    """An integer may be quoted, and an enumeration may be named. Nothing else stands for a number."""
    text = value if isinstance(value, str) else ""
    if field.enum_type is not None and text not in field.enum_type.values_by_name:
        raise ValueError(f"unknown value {json.dumps(value)} for enum {field.enum_type.full_name}")
    if field.type in _INTEGERS:
        name, pattern = _INTEGERS[field.type]
        if not pattern.fullmatch(text):
            raise ValueError(
                f'the field "{field.name}" takes an {name} in plain digits, not {json.dumps(value)}'
            )


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")
