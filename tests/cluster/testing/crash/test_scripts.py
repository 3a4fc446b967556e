"""Which words of a command get a path into the user's working directory."""

import pytest

from cluster.external.workdir.scripts import Scripts


@pytest.fixture
def scripts(tmp_path):
    home, scratch = tmp_path / "home", tmp_path / "scratch"
    for path in (
        "home/save.py",
        "home/my check.sh",
        "home/bin/tool",
        "home/both.py",
        "scratch/both.py",
    ):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).touch()
    return Scripts(home, scratch)


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("python3 -u save.py save.py", "python3 -u @/save.py save.py"),
        ("python -X dev save.py", "python -X dev @/save.py"),
        ("uv run python save.py", "uv run python @/save.py"),
        ("./bin/tool save.py", "@/bin/tool save.py"),
        ("A=1 timeout 5 bin/tool <f || exit 10", "A=1 timeout 5 @/bin/tool <f || exit 10"),
        ('test "$(cat f)" = 1 && "./my check.sh"', """test "$(cat f)" = 1 && '@/my check.sh'"""),
        ('test "$(python save.py)" = 1', 'test "$(python @/save.py)" = 1'),
        ("if ! python save.py; then bin/tool; fi", "if ! python @/save.py; then @/bin/tool; fi"),
        ("java -Xmx1g -cp . Save save.py", "java -Xmx1g -cp .:@ Save save.py"),
        ("java -cp 'lib/*:/x' Save -cp .", "java -cp 'lib/*:/x:@/lib/*' Save -cp ."),
        ("java --class-path=bin Save", "java --class-path=bin:@/bin Save"),
        ("java -Xmx1g -jar bin/tool save.py", "java -Xmx1g -jar @/bin/tool save.py"),
        ("sh -c 'python save.py; echo $?'", "sh -c 'python @/save.py; echo $?'"),
    ],
)
def test_a_program_and_the_script_of_an_interpreter_are_found(scripts, tmp_path, line, wanted):
    assert scripts.in_line(line) == wanted.replace("@", str(tmp_path / "home"))


@pytest.mark.parametrize(
    "line",
    [
        "gzip save.py",
        "rm ./save.py",
        "python -m black save.py",
        "perl -pi -e s/a/b/ save.py",
        "perl -i -pes/a/b/ save.py",
        "python /usr/bin/black save.py",
        "uv run black save.py",
        "go fmt save.py",
        "python both.py save.py",
        "python > ./save.py",
        "echo 'python save.py; ./bin/tool'",
        "cat > f <<END\npython save.py\nEND",
        "echo it\\'s # don't",
    ],
)
def test_a_file_that_the_command_may_change_is_left_alone(scripts, line):
    assert scripts.in_line(line) == line
