"""Turns a JSON value into a request, as etcd's gateway does. Every function raises ValueError.

By itself, protobuf's `json_format` would ignore an unknown name of an enumeration, and whatever is not base64. It also
takes 30.0, "+30" or " 30" for an integer, which a gateway refuses.
"""

import base64
import json
import re
from typing import Any, Final, NoReturn

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor

_INTEGERS: Final = {
    FieldDescriptor.TYPE_INT64: ("int64", re.compile(r"-?(0|[1-9][0-9]*)")),
    FieldDescriptor.TYPE_UINT64: ("uint64", re.compile(r"0|[1-9][0-9]*")),
}


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


DECODER: Final = json.JSONDecoder(parse_constant=_refuse_constant)


def message_of(kind: Any, value: object) -> Any:
    """Return a message of the class `kind`."""
    try:
        return json_format.ParseDict(_known(kind.DESCRIPTOR, value), kind())
    except (TypeError, OverflowError, json_format.ParseError) as error:
        raise ValueError(str(error)) from None


def _known(descriptor: Any, value: object) -> dict[str, object]:
    """Return an object without its unknown fields, which etcd ignores."""
    if not isinstance(value, dict):
        raise ValueError(f"a {descriptor.name} must be a JSON object")
    known: dict[str, object] = {}
    for field in descriptor.fields:
        given = value.get(field.json_name, value.get(field.name))
        if isinstance(given, list) and field.type != field.TYPE_BYTES:
            known[field.name] = [_checked(field, one) for one in given]
        elif given is not None:
            known[field.name] = _checked(field, given)
    return known


def _checked(field: Any, value: Any) -> object:
    if field.message_type is not None:
        return _known(field.message_type, value)
    if field.type == field.TYPE_BYTES:
        return _base64(field, value)
    if type(value) is not int:
        _check_spelling(field, value)
    return value


def _base64(field: Any, value: Any) -> str:
    problem = ValueError(f'illegal base64 data in the field "{field.name}"')
    try:
        text: str = value.replace("\n", "").replace("\r", "")  # the tool base64 wraps its lines
        size = len(base64.b64decode(text, validate=True))
    except ValueError, AttributeError:
        raise problem from None
    if len(text) != (size + 2) // 3 * 4:  # Python ignores spare padding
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
