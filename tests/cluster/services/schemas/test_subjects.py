"""Avro schemas are judged as by Java's library, also where the package `avro` differs.

java_avro.jsonl has verdicts of org.apache.avro:avro:1.12.1: `new Schema.Parser().setValidateDefaults(false).parse`,
and `SchemaCompatibility.checkReaderWriterCompatibility`, whose exception counts as a refusal.
"""

import json
from pathlib import Path

import pytest
from fastavro.schema import to_parsing_canonical_form

from cluster.services.schemas import avro_resolution, subjects
from cluster.services.schemas.subjects import (
    InvalidSchemaError,
    Rule,
    Schema,
    conflicts,
    look_up,
    normalized,
    parse_schema,
)

JAVA = [*map(json.loads, Path(__file__).with_name("java_avro.jsonl").read_text().splitlines())]
KINDS = {
    "record": {"type": "record", "fields": []},
    "enum": {"type": "enum", "symbols": ["A"]},
    "fixed": {"type": "fixed", "size": 4},
    "decimal": {"type": "fixed", "size": 4, "logicalType": "decimal", "precision": 5},
}
each_kind = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


def outer(*types):
    fields = [{"name": f"f{n}", "type": x} for n, x in enumerate(types)]
    return {"type": "record", "name": "Outer", "namespace": "a", "fields": fields}


def can_read(new, old):
    known = [Schema(1, 1, normalized(json.dumps(old)))]
    return not conflicts(normalized(json.dumps(new)), known, Rule("backward"))


@each_kind
@pytest.mark.parametrize(
    ("alias", "old_space", "fits"),
    [
        ("Old", "a", True), ("a.Old", "a", True), ("b.Old", "b", True), (".Old", "", True),
        ("Old", "b", False), ("Old", "", False), ("Other", "a", False),
    ],
)  # fmt: skip
def test_an_alias_without_a_dot_is_in_the_namespace_of_its_type(kind, alias, old_space, fits):
    new, old = {"name": "New", "aliases": [alias]}, {"name": "Old", "namespace": old_space}
    assert can_read(outer(kind | new), outer(kind | old)) == fits


@each_kind
def test_a_nested_type_keeps_its_empty_namespace(kind):
    bare, inheriting = kind | {"name": "Inner", "namespace": ""}, kind | {"name": "Inner"}
    for schema in (outer(bare), outer(inheriting, {"type": "array", "items": bare})):
        stored = normalized(json.dumps(schema))
        assert to_parsing_canonical_form(json.loads(stored)) == to_parsing_canonical_form(schema)
        assert normalized(stored) == stored


def test_a_record_with_an_empty_namespace_can_contain_itself():
    fields = [{"name": "next", "type": ["null", "Link"]}]
    schema = outer({"type": "record", "name": "Link", "namespace": "", "fields": fields})
    assert can_read(schema, schema)


def test_an_empty_namespace_at_the_top_is_the_same_as_none():
    schema = KINDS["record"] | {"name": "Top"}
    assert normalized(json.dumps(schema | {"namespace": ""})) == normalized(json.dumps(schema))


@each_kind
def test_a_bare_name_refers_to_a_type_without_a_namespace_unless_the_own_has_one(kind):
    """Java's library writes and reads such references."""
    bare = kind | {"name": "Inner", "namespace": ""}
    assert can_read(outer(bare, ["null", "Inner"]), outer(bare, "Inner"))
    own = {"type": "fixed", "name": "Inner", "size": 1}
    assert can_read(outer(bare, own, "a.Inner"), outer(bare, own, "Inner"))


def is_valid(text):
    try:
        stored = normalized(text)
    except InvalidSchemaError:
        return False
    assert normalized(stored) == stored
    return True


@pytest.mark.long(3, core=True)
def test_a_schema_is_valid_if_java_parses_it():
    assert [x for x in JAVA if "schema" in x and is_valid(x["schema"]) != x["valid"]] == []


@pytest.mark.long(3, core=True)
def test_a_schema_can_read_another_if_java_says_so():
    pairs = [
        (json.loads(x["reader"]), json.loads(x["writer"]), x["fits"]) for x in JAVA if "fits" in x
    ]
    assert [x for x in pairs if can_read(*x[:2]) != x[2]] == []


def test_a_reference_is_stored_in_the_form_that_every_library_reads():
    inner = KINDS["fixed"] | {"name": "Größe"}
    for schema in (outer(inner, {"type": "Größe"}), outer("Größe", inner)):
        stored = normalized(json.dumps(schema))
        assert to_parsing_canonical_form(json.loads(stored)) == to_parsing_canonical_form(
            outer(inner, "Größe")
        )
        assert len(parse_schema(stored).fields) == 2


def test_a_stored_schema_that_java_refuses_is_still_found_and_compared():
    text = '{"type": "record", "name": "R", "fields": [{"type": "int", "name": "order-id"}]}'
    known = [Schema(7, 1, text)]
    assert look_up(known, json.dumps(json.loads(text), sort_keys=True)) == known[0]
    renamed = {"name": "order_id", "type": "int", "aliases": ["order-id"]}
    new = json.dumps({"type": "record", "name": "R", "fields": [renamed]})
    assert conflicts(normalized(new), known, Rule("backward")) == []


def test_a_schema_that_is_too_deep_or_too_complex_is_refused(monkeypatch):
    with pytest.raises(InvalidSchemaError, match="nested too deeply"):
        normalized('{"type": "array", "items": ' * 5_000 + '"int"' + "}" * 5_000)
    with pytest.raises(InvalidSchemaError, match="has over 500 characters"):
        normalized(json.dumps(outer("Outer") | {"namespace": "a" * 100_000}))
    monkeypatch.setattr(avro_resolution, "STEPS_MAX", 1_000)
    union = [KINDS["fixed"] | {"name": f"F{n}"} for n in range(100)]
    with pytest.raises(InvalidSchemaError, match="too many branches"):
        can_read(union, union)


def test_a_wide_record_gets_the_same_text_without_the_package(monkeypatch):
    text = json.dumps(outer("int", ["null", KINDS["enum"] | {"name": "b.E"}], "b.E"))
    known = [Schema(1, 1, normalized(text))]
    monkeypatch.setattr(subjects, "_PRINTED_NAMES_MAX", 0)
    assert normalized(text) != known[0].text, "the package has another order of keys"
    assert look_up(known, text) == known[0]
