"""What a check's result means, and which of its lines are shown."""

import asyncio
import concurrent.futures
import subprocess
from collections import OrderedDict
from types import SimpleNamespace

import pytest

from cluster.testing.crash.checker import Answer, Checker, reading_exit_codes, set_up
from cluster.testing.crash.scratch import Scratch, last_lines_of
from cluster.testing.crash.stacks import from_the_error_on


class Truth:
    """Like the result of a comparison in NumPy."""

    def __init__(self, *values):
        self.values = values

    def __bool__(self):
        (value,) = self.values
        return value


def answer_to(result):
    return Checker(lambda *_: result, SimpleNamespace(directory=None)).run(b"", 1).answer


@pytest.mark.parametrize("result", [None, True, 3, Truth(True), subprocess.CompletedProcess("", 0)])
def test_none_and_true_values_pass(result):
    assert answer_to(result) is Answer.PASSED


@pytest.mark.parametrize(
    "result", [False, 0, "", [], Truth(False), subprocess.CompletedProcess("", 1)]
)
def test_every_other_false_value_and_a_failed_process_mean_lost(result):
    assert answer_to(result) is Answer.LOST


@pytest.mark.parametrize(
    ("results", "wanted"),
    [
        ([0, 0, 1], [Answer.PASSED, Answer.PASSED, Answer.LOST]),
        ([5, 1, 0], [Answer.PASSED, Answer.PASSED, Answer.LOST]),
        ([0, False], [Answer.PASSED, Answer.LOST]),
        ([0, 1, 0, 2], [Answer.PASSED] * 4),  # a counter
        ([[1], [], [], 0], [*[Answer.PASSED] * 3, Answer.LOST]),  # a queue that is drained
        ([[1], [2], []], [Answer.PASSED, Answer.PASSED, Answer.LOST]),
        ([0.0, OrderedDict(), 0.0], [Answer.PASSED] * 3),
        ([b"", b"", 0], [Answer.PASSED, Answer.PASSED, Answer.LOST]),  # subprocess.check_output
        ([{}, {"a": 1}, {}], [Answer.PASSED] * 3),  # json.loads
        ([False, False], [Answer.LOST] * 2),
    ],
)
def test_a_check_may_begin_with_0_or_an_empty_value(results, wanted):
    check = reading_exit_codes(iter(results).__next__)
    assert [answer_to(check()) for _ in results] == wanted


def test_an_exit_code_fails_also_for_the_final_state():
    check = reading_exit_codes(lambda code: subprocess.call(["sh", "-c", f"exit {code}"]))

    assert [answer_to(check(code)) for code in (0, 1)] == [Answer.PASSED, Answer.LOST]


async def answers():
    yield False


@pytest.mark.parametrize(
    "make",
    [
        lambda: asyncio.sleep(0),
        lambda: (x for x in [False]),
        lambda: map(bool, [0]),
        answers,
        concurrent.futures.Future,
    ],
)
def test_a_check_or_a_setup_that_returns_before_its_work_is_refused(make):
    with pytest.raises(TypeError, match="check: expected a plain function"):
        answer_to(make())
    with pytest.raises(TypeError, match="setup: expected a plain function"):
        set_up(lambda _: make(), SimpleNamespace(directory=None), 1)


@pytest.mark.parametrize(
    ("data", "comparison"),
    [
        ({"dtype": "float64"}, {"dtype": "bool"}),
        ({"columns": "ab", "dtypes": ["bool", "int64"]}, {"columns": "a", "dtypes": ["boolean"]}),
    ],
)
def test_an_array_or_a_table_passes_unless_it_is_a_comparison(data, comparison):
    assert answer_to(type("Array", (Truth,), data)(1, 2)) is Answer.PASSED
    with pytest.raises(TypeError, match="neither true nor false"):
        answer_to(type("Array", (Truth,), comparison)(True, False))


def test_an_array_is_refused():
    with pytest.raises(TypeError, match="neither true nor false"):
        answer_to(Truth(True, False))


JAVA_FRAMES = "\tat Save.load(Save.java:7)\n" * 1000
OUTPUTS = {  # as the languages print them; a line that is shown begins with >
    "Python": """\
Traceback (most recent call last):
  File "a.py", line 3, in load
    json.loads("")
ValueError: Expecting value

The above exception was the direct cause of the following exception:

Traceback (most recent call last):
  File "a.py", line 5, in <module>
    load()
    ^^^^^^
>RuntimeError: the index is empty
""",
    "Python without a message": """\
Traceback (most recent call last):
  File "a.py", line 5, in <module>
    >assert text == "new"
           ^^^^^^^^^^^^^
>AssertionError
""",
    "Java": f"""\
checking
>Exception in thread "main" java.lang.IllegalStateException: the index is empty
{JAVA_FRAMES}>Caused by: java.lang.NumberFormatException: For input string: ""
\tat java.base/java.lang.Integer.parseInt(Integer.java:678)
\t... 2 more
""",
    "Node": """\
node:assert:90
  throw new AssertionError(obj);
  ^

>AssertionError [ERR_ASSERTION]: Expected values to be strictly equal:

>'old' !== 'new'

    at Object.<anonymous> (/b.js:1:19)
    at node:internal/main/run_main_module:28:49 {
  generatedMessage: true,
  code: 'ERR_ASSERTION'
}

Node.js v20.20.2
""",
    "Go": """\
checking
>panic: runtime error: index out of range [3] with length 0

goroutine 1 [running]:
main.f(...)
\t/a.go:2
main.main()
\t/a.go:3 +0x2f
exit status 2
""",
    "Rust": """\
checking

>thread 'main' (11101) panicked at a.rs:1:34:
>assertion `left == right` failed
>  left: "old"
> right: "new"
stack backtrace:
   0: core::panicking::panic_fmt
             at /rustc/library/core/src/panicking.rs:80:14
   1: a::main
note: Some details are omitted, run with `RUST_BACKTRACE=full` for a verbose backtrace.
""",
    "Rust without a stack": """\
>thread 'main' panicked at a.rs:1:34:
>the index is empty
note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace
""",
    "a logged stack, and then the verdict": f"""\
>java.io.IOException: torn record
{JAVA_FRAMES}>one
>two
three
>key 7 is missing
""",
    "no stack": "Error: one\n>two\n>  at offset 12\n>four\n",
}


@pytest.mark.parametrize("language", OUTPUTS)
def test_the_error_is_shown_and_its_stack_is_not(tmp_path, language):
    lines = [line.lstrip(" ") for line in OUTPUTS[language].splitlines()]
    (tmp_path / "output").write_text(
        OUTPUTS[language].replace("\n>", "\n").replace("    >", "    ").removeprefix(">")
    )

    assert last_lines_of(tmp_path / "output") == [x[1:] for x in lines if x.startswith(">")]


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.needs("javac")
@pytest.mark.parametrize("line", ["java -cp . Save", "java -Xmx64m Save"])
def test_java_finds_a_class_of_the_working_directory(tmp_path, monkeypatch, line):
    monkeypatch.chdir(tmp_path)
    main = 'public static void main(String[] x) { throw new Error("torn"); }'
    (tmp_path / "Save.java").write_text(f"class Save {{ {main} }}")
    subprocess.run(["javac", "Save.java"], check=True)

    with Scratch() as scratch:
        checked = Checker(line, scratch).run(b"", 60)

    assert checked.lines[-1] == 'Exception in thread "main" java.lang.Error: torn'


def test_a_go_error_that_carries_its_stack_is_shown_without_it():
    stack = b"z.init\n\t<autogenerated>:1\nruntime.main\n\t/go/proc.go:258\nruntime.goexit\n\t/go/asm.s:17\n"
    assert from_the_error_on(b"Create a new file\n" + stack) == b"Create a new file"
