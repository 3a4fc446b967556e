"""The folder for a bug report, and the command that writes it."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.kinds.server.clients.program import find_client
from cluster.testing.chaos.evidence.record import Evidence, PlayedStep, Sample
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.moments import parse_moment
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.check.finding import Finding, Judgement, Verdict
from cluster.testing.shrink.folder import write_folder
from cluster.testing.shrink.packing import Packer
from cluster.testing.shrink.search import Smallest
from tests.support.commands import call_raftdeck
from tests.support.paths import ROOT

FORGETS = """
title = "t"
seconds = 1
cluster = {nodes = 1}
workload = {kind = "g-set", rate = 100, concurrency = 1, timeout_s = 60, settle_s = 0}
step = [{at = 1, do = "node restart n1", expect = "writes"}, {do = "node restart n1", expect = "writes"}]
"""


def test_a_recipe_takes_along_what_it_uses_except_keys(tmp_path):
    files = {
        "db.toml": 'command = "python3 {recipe_dir}/db.py {recipe_dir}/tls.pem {recipe_dir}/../far"',
        "db.py": "import os, pages",
        "pages.py": "from db import x",
        "tls.pem": "PRIVATE KEY-----",
        "unused.py": "",
        "../far": "",
    }
    (tmp_path / "own").mkdir()
    for name, text in files.items():
        (tmp_path / "own" / name).write_text(text)
    packer = Packer(tmp_path / "out")
    assert packer.copy(tmp_path / "own/db.toml", "server") == "server/db.toml"
    assert {x.name for x in packer.folder.rglob("*")} == {"server", "db.toml", "db.py", "pages.py"}
    assert [x.split("`")[1] for x in packer.needs] == ["server/../far", "server/tls.pem"]


def test_secrets_and_absolute_paths_become_variables(tmp_path):
    (program := tmp_path / "my node.py").touch()
    words = [str(program), "--password", "hunter2", "--token=a=b", "--dir=/srv/ann", "-v"]
    packer = Packer(tmp_path / "out")
    line = " ".join(packer.options(Plan(scenario=Scenario("t"), bin=words)))
    assert line.replace(":?see README.md", "") == (
        """--bin 'node/my node.py' -- --password "${VALUE_1}" --token="${VALUE_2}" --dir="${VALUE_3}" -v"""
    )
    assert [x.split("`")[3] for x in packer.needs] == ["--password", "--token=", "--dir="]


@pytest.mark.parametrize(
    ("words", "error"),
    [("--shrink-seconds 5", "needs --shrink"), ("--shrink -c mine", "leave out --cluster")],
)
def test_options_that_do_not_fit_are_refused(words, error):
    done = call_raftdeck("test", "random", *words.split())
    assert (done.returncode, error in done.stderr) == (2, True)


def repro(directory, *words):
    path = os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()])
    done = subprocess.run(
        ["sh", directory / "repro.sh", "--json", *words], cwd=directory.parent,
        env=os.environ | {"PATH": path}, capture_output=True, check=False,
    )  # fmt: skip
    assert done.returncode == 1, done
    return json.loads(done.stdout)


@pytest.mark.process
@pytest.mark.long(30)
def test_a_stored_failure_shrinks_and_fails_again_without_the_original_files(tmp_path):
    own = shutil.copytree(ROOT / "tests/cluster/testing/kinds/server/clients", tmp_path / "own")
    (own / "mine.toml").write_text(FORGETS)
    words = [own / "mine.toml", "--server", own / "store.toml", "--client", own / "store_client.py"]
    done = call_raftdeck("test", *map(str, words), "--out", str(own / "runs"), "--", "forgetful")
    assert done.returncode == 1, done
    (run,) = (own / "runs").iterdir()
    assert len(load(run / "played.toml").faults) == 2
    assert "repro.sh --shrink" in call_raftdeck("test", str(run), "--shrink").stderr

    (path := run / "scenario.toml").write_text(path.read_text().replace("100.0", "100"))
    document = repro(run, "--shrink", "--out", own / "runs")
    assert document["runs"][0]["report"] == str(run / "report.html")
    assert document["shrunk"]["faults"] == 1
    folder = shutil.copytree(document["shrunk"]["folder"], tmp_path / "a copy")
    shutil.rmtree(own)
    assert not [x for x in folder.rglob("*.*") if str(tmp_path) in x.read_text("utf-8")]
    assert "`node restart n1`" in (folder / "README.md").read_text("utf-8")
    assert repro(folder)["verdict"] == "fail"


@pytest.mark.parametrize(
    "words",
    [
        ["--api-key", "hunter2"],
        ["hunter2"],
        ["hunter2=="],
        ["-phunter2"],
        ["--anything", "hunter2"],
        ["--client-option=who=ann:hunter2"],
        ["--dsn=ann:hunter2@tcp(db)/x?password=y"],
        ["--client-option=AWS_ACCESS_KEY=hunter2"],
        ["--masterauth", "hunter2"],
        ["--passphrase=hunter2"],
        ["--dsn=Uid=ann;Pwd=hunter2"],
        ["--url=db://ann:hunter2@host/?sslpassword=x"],
        ["--header", "Authorization: Bearer hunter2"],
        ['--settings={"password": "hunter2"}'],
    ],
)
def test_no_usual_form_of_a_secret_reaches_the_folder(words, tmp_path):
    packer = Packer(tmp_path)
    options = packer.options(Plan(scenario=Scenario("t"), bin=["sh", *words]))
    assert "hunter2" not in " ".join([*options, *packer.needs])


@pytest.mark.parametrize(
    "name", ["tls.key", ".env.local", ".erlang.cookie", "keyfile", "a.keytab", "secrets.toml"]
)
def test_a_key_stays_behind_also_where_every_file_is_executable(name, tmp_path):
    (recipe := tmp_path / "secret-store.toml").write_text(f'command = "db {{recipe_dir}}/{name}"')
    (tmp_path / name).touch(0o755)
    Packer(tmp_path / "out").copy(recipe, "server")
    assert os.listdir(tmp_path / "out/server") == [recipe.name]


def test_only_what_is_copied_unchanged_must_be_read(tmp_path):
    packer = Packer(tmp_path / "out")
    assert packer.options(Plan(scenario=Scenario("t"), bin=["sh"])) == ["--bin", "sh"]
    assert not packer.unchecked
    (program := tmp_path / "node.py").touch()
    packer.options(Plan(scenario=Scenario("t"), bin=[str(program), "-n", "3"]))
    assert packer.unchecked == ["node/", "the command in repro.sh and README.md"]


def test_plain_settings_stay_unless_their_name_suggests_a_login(tmp_path):
    (program := tmp_path / "node.py").write_text("MODES = ['lazy']")
    plain = "--wait=250ms -c fsync=off --count 10000 lazy"
    words = [str(program), *plain.split(), "--pin=123", "-p", "lazy", "--x=493817", "-pmy-word"]
    line = " ".join(Packer(tmp_path / "out").options(Plan(scenario=Scenario("t"), bin=words)))
    assert plain in line
    assert line.count("VALUE_") == 4


def test_the_folder_hides_a_value_in_every_text_and_renders_no_markup_of_the_user(tmp_path):
    step = Step(
        do=parse_command("node kill n1"),
        when=parse_moment("any logs `<b>` *x* elephant"),
        say="log in with elephant",
    )
    scenario = Scenario("t", step=(step,), hint="elephant")
    run = RunResult(tmp_path, Evidence(scenario, 1))
    best = Smallest(scenario, run, Finding("<b>", Verdict.FAIL, r"refused\n493817"))
    write_folder(tmp_path, best, Plan(scenario=scenario, bin=["`*a*`", "ann:elephant", "493817"]))
    page = MarkdownIt().render((tmp_path / "README.md").read_text("utf-8"))
    assert "any logs `&lt;b&gt;` *x*" in page
    assert not [tag for tag in ("<b>", "<em>") if tag in page]
    texts = "".join(file.read_text("utf-8") for file in tmp_path.iterdir())
    assert not [value for value in ("elephant", "493817") if value in texts]


@pytest.mark.long(3)
def test_the_page_has_the_leaders_and_redacted_log_lines_and_misses_the_version(tmp_path):
    scenario = Scenario("t", cluster=ScenarioCluster(server="db"))
    warning = 'n1 warns: {"level":"warn","msg":"slow sync of zq7secret","key":"value"}'
    events = [
        Event(0, 500, "system", "warning", 1, warning),
        Event(1, 900, "system", "crashed", 2, ""),
    ]
    samples = [Sample(0, {}, [(2, 1)]), Sample(1, {}, [(2, 1)]), Sample(2, {}, [])]
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs/n2.log").write_text(
        "--- raftdeck: crashed (signal SIGKILL)\nempty log\n\tat Main\n--- raftdeck: crashed\nready\n"
    )
    evidence = Evidence(scenario, 1, "db", samples=samples, events=events)
    evidence.played.append(PlayedStep(Step(at=1), 1, fault=1))
    evidence.faults[1] = FaultTruth(1, "kill", (1,), "node kill n1", 7_000, None, None, 1, "")
    run = RunResult(tmp_path, evidence, judgement=Judgement([Finding("y", Verdict.FAIL, "stale")]))
    write_folder(
        tmp_path, Smallest(scenario, run, Finding("x", Verdict.FAIL, "")), Plan(scenario=scenario)
    )
    page = (tmp_path / "README.md").read_text("utf-8")
    assert "- from 0.0 s: n1 in term 2\n- from 2.0 s: no leader\n" in page
    assert "n1 warns: warn: slow sync of […]\n    n2: empty log\n\n" in page
    assert "also failed: y: stale" in page
    assert "the faults began later:\n\n- at 7.0 s: `node kill n1`" in page
    assert "db, whose version is missing" in page


@pytest.mark.long(3)
@pytest.mark.process
def test_a_client_names_only_the_libraries_that_it_imports(tmp_path):
    (tmp_path / "c.py").write_text(
        "import psutil\nclass Client:\n  def read(self):\n    import zmq"
    )
    found = find_client(tmp_path / "c.py").libraries()
    assert found.keys() & {"psutil", "pyzmq", "pytest"} == {"psutil", "pyzmq"}
