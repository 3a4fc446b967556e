import json
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from cluster.common.exits import CommandError, Exit
from cluster.common.files.outline import Outline
from cluster.common.files.paths import SPEC_FILE
from cluster.emulator.spec import ClusterSpec, load_spec, prepare_data_dir
from wal.policy import SyncPolicy


def spec(tmp_path, **changes):
    return ClusterSpec(**({"name": "deck", "data_dir": tmp_path / "data"} | changes))


def test_a_spec_survives_its_file_and_a_move_of_its_directory(tmp_path):
    original = spec(
        tmp_path,
        nodes=7,
        groups=4,
        heartbeat_ms=20,
        wal=SyncPolicy(segment_bytes=1 << 20, fill_step_bytes=1 << 16),
    )
    assert ClusterSpec.from_json(original.to_json(), original.data_dir) == original
    moved = ClusterSpec.from_json(original.to_json(), tmp_path / "elsewhere")
    assert moved == replace(original, data_dir=tmp_path / "elsewhere")


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"groups": 4, "slow": True},
        {"etcd": True, "realistic": False, "failover_ms": 500, "keeps_timers": True},
        {"registry": True, "flight": True},
        {"guests": True},
        {"server": "etcd"},
    ],
)
def test_an_outline_agrees_with_its_spec(tmp_path, changes):
    whole = spec(tmp_path, **changes)
    outline = msgspec.json.decode(whole.to_json(), type=Outline)
    for name in {*Outline.__struct_fields__, "services"}:
        assert getattr(outline, name) == getattr(whole, name), name
    assert outline.has_default_kind == (whole.kind.name == "built_in")


def test_a_data_directory_cannot_name_the_code_that_is_run(tmp_path):
    """Earlier versions ran the module that CLUSTER.json named."""
    original = spec(tmp_path)
    planted = {"entry_module": "evil", "entry_paths": ["/tmp"], "entry_options": {"x": 1}}
    document = json.loads(original.to_json())
    assert not document.keys() & planted.keys()
    (tmp_path / SPEC_FILE).write_text(json.dumps(document | planted))
    assert load_spec(tmp_path) == replace(original, data_dir=tmp_path)


def test_every_cluster_has_an_id_of_its_own(tmp_path):
    assert spec(tmp_path).cluster_id != spec(tmp_path).cluster_id


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"name": "../x"}, "cluster name"),
        ({"name": ""}, "cluster name"),
        ({"name": "Deck"}, "cluster name"),
        ({"name": "x" * 33}, "cluster name"),
        ({"nodes": 0}, "nodes: expected an integer from 1 to 15, got 0"),
        ({"nodes": 16}, "1 to 15"),
        ({"groups": 0}, "groups"),
        ({"heartbeat_ms": 200}, "timers"),
        ({"cluster_id": "x"}, "32 hexadecimal"),
        ({"stop_timeout_ms": 0}, "stop_timeout_ms"),
    ],
)
def test_an_impossible_spec_is_a_usage_error(tmp_path, changes, text):
    with pytest.raises(CommandError, match=text) as caught:
        spec(tmp_path, **changes)
    assert caught.value.exit_code is Exit.USAGE


def test_nodes_are_told_what_the_spec_says(tmp_path):
    value = spec(tmp_path, nodes=5, groups=2, seed=9)
    config = value.node_config(4, Path("/run/deck"))
    assert (config.node, config.voters) == (4, (1, 2, 3, 4, 5))
    assert config.data_dir == tmp_path / "data" / "n4"
    assert (config.cluster_id, config.groups, config.seed) == (value.cluster_id, 2, 9)


def test_a_data_directory_is_made_once_and_recognised_after(tmp_path):
    value = spec(tmp_path)
    value.data_dir.mkdir()
    assert load_spec(value.data_dir) is None
    prepare_data_dir(value)
    assert load_spec(value.data_dir) == value
    inode = (value.data_dir / SPEC_FILE).stat().st_ino
    prepare_data_dir(value)
    assert (value.data_dir / SPEC_FILE).stat().st_ino == inode
    prepare_data_dir(replace(value, heartbeat_ms=20))
    assert load_spec(value.data_dir) == replace(value, heartbeat_ms=20)


@pytest.mark.parametrize(
    "change", [{"nodes": 5}, {"groups": 2}, {"name": "other"}, {"cluster_id": "1" * 32}]
)
def test_what_a_cluster_is_cannot_be_changed(tmp_path, change):
    value = spec(tmp_path)
    value.data_dir.mkdir()
    prepare_data_dir(value)
    with pytest.raises(CommandError, match=f"with {next(iter(change))} =") as caught:
        prepare_data_dir(replace(value, **change))
    assert caught.value.exit_code is Exit.USAGE
    assert load_spec(value.data_dir) == value


def test_only_the_file_knows_the_present_nodes(tmp_path):
    """They may have changed since the launcher read it, because another supervisor was still at work."""
    launched = ClusterSpec(name="deck", data_dir=tmp_path)
    changed = replace(launched, members=(2, 3, 4), leaving=(2,), last_node=4)
    prepare_data_dir(changed)
    assert prepare_data_dir(replace(launched, heartbeat_ms=20)) == replace(changed, heartbeat_ms=20)
    assert load_spec(tmp_path) == replace(changed, heartbeat_ms=20)


def test_a_launcher_killed_while_it_wrote_the_description_is_no_stranger(tmp_path):
    value = spec(tmp_path)
    value.data_dir.mkdir()
    (value.data_dir / f".{SPEC_FILE}.123.tmp").write_text('{"clus')
    prepare_data_dir(value)
    assert load_spec(value.data_dir) == value


def test_a_directory_of_something_else_is_refused_and_left_alone(tmp_path):
    value = spec(tmp_path)
    value.data_dir.mkdir()
    (value.data_dir / "thesis.tex").write_text("ten years")
    with pytest.raises(CommandError, match=r"thesis\.tex") as caught:
        prepare_data_dir(value)
    assert caught.value.exit_code is Exit.USAGE
    assert [path.name for path in value.data_dir.iterdir()] == ["thesis.tex"]


def test_a_newer_format_is_refused_as_unfit(tmp_path):
    (tmp_path / SPEC_FILE).write_text('{"format": 9, "what": "ever"}')
    with pytest.raises(CommandError, match=r"CLUSTER\.json: format 9 is newer") as caught:
        load_spec(tmp_path)
    assert caught.value.exit_code is Exit.UNFIT


@pytest.mark.parametrize(
    "edit",
    [
        lambda d: d.pop("format"),
        lambda d: d.pop("name"),
        lambda d: d.update(speed=1),
        lambda d: d.update(nodes="3"),
        lambda d: d.update(wal={"speed": 1}),
        lambda d: d.update(wal=3),
        lambda d: d.update(data_dir="/etc"),
    ],
)
def test_a_damaged_file_is_a_usage_error(tmp_path, edit):
    document = json.loads(spec(tmp_path).to_json())
    edit(document)
    (tmp_path / SPEC_FILE).write_text(json.dumps(document))
    with pytest.raises(CommandError, match=r"CLUSTER\.json") as caught:
        load_spec(tmp_path)
    assert caught.value.exit_code is Exit.USAGE


@pytest.mark.parametrize("text", ["", "[]", "null", "{", "x" * (65 << 10)])
def test_what_is_no_document_is_a_usage_error(tmp_path, text):
    (tmp_path / SPEC_FILE).write_text(text)
    with pytest.raises(CommandError) as caught:
        load_spec(tmp_path)
    assert caught.value.exit_code is Exit.USAGE


def test_recording_can_be_turned_off_and_on_and_stays_so(tmp_path, home, monkeypatch):
    from click.testing import CliRunner

    from cluster.emulator.local import LocalCluster
    from dashboard.cli.common.running import State
    from dashboard.cli.main import raftdeck

    seen = []

    def launch(spec, program=None):
        seen.append(spec.recording_bytes)
        spec.data_dir.mkdir(exist_ok=True)
        prepare_data_dir(spec)
        raise CommandError(Exit.FAILED, "far enough")

    monkeypatch.setattr(LocalCluster, "launch", launch)
    for flags in ([], ["--no-record"], [], ["--record"], []):
        arguments = ["up", "-d", "--data", str(tmp_path / "data"), *flags]
        CliRunner().invoke(raftdeck, arguments, obj=State())
    assert seen == [64 << 20, 0, 0, 64 << 20, 64 << 20]
    with pytest.raises(CommandError, match="recording_bytes"):
        ClusterSpec(name="a", data_dir=tmp_path, recording_bytes=-1)


def test_the_commit_delay_is_stored_only_if_it_was_chosen(tmp_path):
    usual = ClusterSpec(name="deck", data_dir=tmp_path)
    assert not [name for name in json.loads(usual.to_json())["wal"] if name.startswith("commit_")]
    chosen = ClusterSpec(name="deck", data_dir=tmp_path, wal=SyncPolicy(commit_delay_us=0))
    assert ClusterSpec.from_json(chosen.to_json(), tmp_path).wal.commit_delay_us == 0
