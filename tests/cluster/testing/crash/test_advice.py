"""Each piece of advice works: a program that follows it no longer has that failure."""

import random
import re

import pytest

from cluster.testing.crash import cuts
from tests.cluster.testing.crash.rig import python, result_of, text_of, working_directory  # noqa: F401

pytestmark = pytest.mark.process

SETUP = "mkdir d; head -c 1500 /dev/zero | tr '\\0' o | tee f > d/g"
HEAD = """
from os import *
def put(name, at, content): pwrite(open(name, O_WRONLY), content, at)
"""
ADVICE = re.compile(
    r"missing: fsync of (?:the directory ?)?(?P<path>\S*), after #(?P<after>\d+)"
    r' and before (?:#(?P<before>\d+)|printing "(?P<line>\d+)")$'
)


def random_program(draws):
    """Return lines of Python. Each makes one disk operation, or prints."""
    sizes, directories, lines = {"f": 1500, "d/g": 1500}, [".", "d"], []
    for at in range(7):
        name, letter = draws.choice(sorted(sizes)), chr(97 + at)
        new = f"{draws.choice(directories)}/n{at}".removeprefix("./")
        size = draws.choice([10, 1200])
        match draws.choice(
            [
                "create",
                "create",
                "write",
                "write",
                "append",
                "append",
                "truncate",
                "rename",
                "rename",
                "unlink",
                "link",
                "mkdir",
                "sync",
            ]
        ):
            case "create":
                lines.append(f"open({new!r}, O_CREAT)")
                sizes[new] = 0
            case "write" | "append" as kind:
                offset = 0 if kind == "write" else sizes[name]
                lines.append(f"put({name!r}, {offset}, b{letter!r} * {size})")
                sizes[name] = max(sizes[name], offset + size)
            case "truncate":
                sizes[name] = draws.choice([sizes[name] // 2, sizes[name] + 700]) or 1
                lines.append(f"truncate({name!r}, {sizes[name]})")
            case "rename":
                target = draws.choice(
                    [new, *(x for x in sorted(sizes) if x != name and "l" not in x + name)]
                )
                lines.append(f"rename({name!r}, {target!r})")
                sizes[target] = sizes.pop(name)
            case "unlink" if len(sizes) > 1:
                lines.append(f"unlink({name!r})")
                del sizes[name]
            case "link":
                lines.append(f"link({name!r}, {new + 'l'!r})")
            case "mkdir":
                lines.append(f"mkdir({new!r})")
                directories.append(new)
            case _:
                lines.append(f"fsync(open({draws.choice([name, *directories])!r}, O_RDONLY))")
        if draws.random() < 0.4:
            lines.append(f"write(1, b'{at}\\n')")
    return lines


def followed(lines, advice):
    """Add each sync at the last moment that its advice allows."""
    operations = [at for at, x in enumerate(lines) if not x.startswith(("write(1", "held"))]
    earlier = [[] for _ in range(len(lines) + 1)]
    for count, one in enumerate(advice):
        after, held = operations[int(one["after"]) - 1], f"held{len(lines)}_{count}"
        if one["before"]:
            before = operations[int(one["before"]) - 1]
        else:
            before = lines.index(f"write(1, b'{one['line']}\\n')")
        assert after < before
        earlier[after + 1].insert(0, f"{held} = open({one['path'] or '.'!r}, O_RDONLY)")
        earlier[before].append(f"fsync({held})")
    return [x for added, line in zip(earlier, lines, strict=False) for x in (*added, line)]


def state_of(directory, printed):
    files = sorted(directory.rglob("*"))
    return printed, *((str(x.relative_to(directory)), x.is_dir() or x.read_bytes()) for x in files)


@pytest.mark.long(3)
@pytest.mark.parametrize("seed", range(40))
def test_the_named_syncs_make_a_state_impossible_if_any_syncs_can(seed):
    draws, model = random.Random(seed), "ext4" if seed % 4 == 3 else "strict"
    lines, states = random_program(draws), []

    def run(lines, check):
        return result_of(python(HEAD + "\n".join(lines)), check, SETUP, seed, model=model)

    run(lines, lambda *given: states.append(state_of(*given)))
    wrong = draws.choice([x for x in states if x not in states[:2]])  # not the start or the end

    def check(*given):
        return state_of(*given) != wrong

    result = run(lines, check)
    assert result.verdict == "fail"
    if "no sync can help" in str(result.problems[0].lines):
        always = [x for line in lines for x in (line, "sync()")]
        assert run(always, check).verdict == "fail", (lines, result)
        return
    for _ in lines:  # other losses may lead to the same state
        advice = [ADVICE.match(x) for x in result.problems[0].lines if x.startswith("missing")]
        assert advice, (lines, result)
        assert all(advice), result
        lines = followed(lines, advice)
        if (result := run(lines, check)).verdict == "pass":
            return
    pytest.fail(f"{lines}\n{result}")


@pytest.mark.long(1)
@pytest.mark.parametrize("then", ["", "print('saved')", "mkdir('x')"])
def test_no_sync_is_advised_for_a_write_that_must_not_tear(then):
    def is_uniform(directory, _):
        return len(set((directory / "f").read_bytes())) == 1

    result = result_of(python(f"{HEAD}put('f', 0, b'x' * 1500); {then}"), is_uniform, SETUP)

    assert [one.facts["missing_syncs"] for one in result.problems] == [[]]


@pytest.mark.long(10)
def test_the_advised_timeout_turns_a_hang_into_a_failure(monkeypatch):
    monkeypatch.setattr(cuts, "CHECK_S_MIN", 6)
    check = "test -s f || sleep 600"

    advised = re.search(r"use: (.*CHECK')", text_of(result_of("echo new > f", check)))[1]

    assert result_of("echo new > f", advised.replace("YOUR CHECK", check)).verdict == "fail"


@pytest.mark.long(10)
def test_flushed_lines_reveal_the_loss_that_late_output_hides():
    source = f"{HEAD}for n in 'ab': mkdir(n); print(n, flush=FLUSH)\nsync()"

    def check(directory, printed):
        return all((directory / name).exists() for name in printed.split())

    hidden = result_of(
        ["env", "-u", "PYTHONUNBUFFERED", *python(source.replace("FLUSH", "0"))], check
    )

    assert hidden.verdict == "pass"
    assert "flush it at once" in text_of(hidden)
    assert result_of(python(source.replace("FLUSH", "1")), check).verdict == "fail"


@pytest.mark.parametrize(
    ("script", "advice", "mended"),
    [
        pytest.param(
            'echo started >> log; echo new > "$RAFTDECK_CWD/f"; echo 1 > "$RAFTDECK_CWD/t"; rm "$RAFTDECK_CWD/t"',
            "/f outside its working directory, where no fault reaches",
            "echo started >> log; echo new > f",
            marks=pytest.mark.long(3),
        ),
        pytest.param(
            'echo new > "$RAFTDECK_CWD/t"; mv "$RAFTDECK_CWD/t" f',
            "create the temporary file beside it",
            "echo new > t; mv t f",
            marks=pytest.mark.long(10),
        ),
        pytest.param(
            'ln f "$RAFTDECK_CWD/t"; sync .; echo new >> f',
            "use a copy",
            'cp f "$RAFTDECK_CWD/u"; sync .; echo new >> f',
            marks=pytest.mark.long(10),
        ),
    ],
)
def test_data_that_was_not_tested_is_named_and_then_tested(script, advice, mended):
    check = "test -s f && tr -d '\\0' < f | cmp - f"

    untested = result_of(script, check)

    assert untested.verdict == ("pass" if "no fault reaches" in advice else "unknown")
    assert advice in text_of(untested)
    assert result_of(mended, check).verdict == "fail"
