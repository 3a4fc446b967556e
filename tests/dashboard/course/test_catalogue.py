"""Tracks, lessons and their parts: how they are found and listed. No cluster runs here."""

import json

import pytest
from msgspec.structs import replace

from cluster.common.exits import CommandError, Exit
from dashboard.cli.learn import lesson as command
from dashboard.cli.learn import lesson_list
from dashboard.cli.main import main
from dashboard.course.catalogue import LESSONS, course, find, find_all, source_of, tracks
from dashboard.course.lesson import load
from dashboard.course.player import Answer


@pytest.fixture
def done(monkeypatch):
    names = set()
    monkeypatch.setattr(lesson_list, "finished", lambda: frozenset(names))
    return names


def listed(capsys, *words):
    assert main(["lesson", *words]) == 0
    return capsys.readouterr().out


@pytest.mark.long(1, core=True)
def test_every_lesson_is_in_a_track_and_no_name_is_used_twice():
    assert sorted(find_all("all")) == sorted(LESSONS.glob("*.toml"))
    lessons = [load(path) for path in find_all("all")]
    names = [one.name for lesson in lessons for one in (lesson, *lesson.parts)]
    assert sorted(names) == sorted(course())
    assert not tracks().keys() & {*names, "all"}
    assert lessons[0].name == "from-zero"
    for lesson in lessons:
        assert 0 <= lesson.minutes - sum(piece.minutes for piece in lesson.pieces()) <= 1


def test_a_wrong_name_gets_a_hint(capsys):
    with pytest.raises(CommandError, match="did you mean 'losing-the-quorum'"):
        find("quorum")
    assert main(["lesson", "raft", "--print"]) == Exit.USAGE
    assert "raft is a track, not one lesson" in capsys.readouterr().err


@pytest.mark.long(3)
def test_a_printed_part_is_the_same_lesson(tmp_path):
    for part in (part for path in find_all("all") for part in load(path).parts):
        (tmp_path / "mine.toml").write_bytes(source_of(part.name))
        assert replace(load(tmp_path / "mine.toml"), name=part.name) == load(find(part.name))


@pytest.mark.long(10)
def test_each_track_shows_its_next_lesson_and_all_parts_finish_a_lesson(capsys, done):
    def following():
        return [line.split()[1] for line in listed(capsys).splitlines() if "next:" in line]

    assert following() == ["from-zero", "durable-writes", "linearizability", "your-own-raft"]
    done |= {"from-zero", "linearizability", "write-ahead-log", "fsync-cost", "your-own-raft"}
    assert following() == ["one-write", "durable-writes", "quorums"]
    done.add("cwal")
    assert following() == ["one-write", "log-optimisations", "quorums"]
    assert "bug hunt (2 of 14 done)" in listed(capsys)
    assert "* has a cluster" in listed(capsys)
    rows = json.loads(listed(capsys, "--json"))["tracks"]
    assert [row["next"] for row in rows] == [*following(), None]


@pytest.mark.long(3)
def test_a_list_has_the_order_of_its_track_or_lesson_and_fits_80_columns(capsys, done):
    def names(where):
        lines = listed(capsys, where, "--list").splitlines()
        assert max(map(len, lines)) < 80
        return [line.split()[0] for line in lines]

    def with_parts(where):
        lessons = map(load, find_all(where))
        return [name for x in lessons for name in (x.name, *(part.name for part in x.parts))]

    assert names("storage") == ["storage", *with_parts("storage")]
    scripts = {name for name in names("all") if name.endswith(".py")}
    assert set(names("all")) - scripts - {"Chaos"} == {*tracks(), *with_parts("all")}
    for lesson in map(load, find_all("all")):
        assert names(lesson.name) == [lesson.name, *(part.name for part in lesson.parts)]


def test_the_prompt_offers_the_next_lesson_that_is_not_finished(done):
    offers = []

    class Typist:
        lines = iter(["", "nothing", "gossip", "group-commit", ""])

        def read(self, prompt):
            offers.append(prompt.split()[1])
            return next(self.lines)

    done.add("linearizability")
    taken = [one.name for one in lesson_list.chosen("without-raft", Typist(), lambda _: None)]
    assert taken == ["quorums", "gossip", "group-commit", "ids"]
    assert offers == ["quorums", "gossip", "gossip", "ids", "ids"]


def test_the_answers_of_a_lesson_stand_under_the_names_of_its_parts():
    lesson = load(find("losing-nodes"))
    answers = [Answer(step.ask, "", None, "1", True) for step in lesson.step if step.ask]
    found = command._by_part(lesson, answers)
    assert found == {
        "losing-a-leader": answers[:3],
        "losing-the-quorum": answers[3:6],
        "needing-a-snapshot": answers[6:8],
        "short-timeouts": answers[8:],
    }
    assert command._by_part(lesson, answers[4:])["losing-a-leader"] == []
