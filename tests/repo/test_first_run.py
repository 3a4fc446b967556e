"""`scripts/demo` in a new checkout, and the extras that are installed later. It needs a package index.

The tests share one checkout, and each uses other extras.
"""

import os
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.repo.pages import Block, steps_of
from tests.support.installing import SHORT_DEMO, copy_checkout, require_index, run
from tests.support.paths import ROOT
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(10)]

OFFLINE = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": "", "UV_OFFLINE": "1", "UV_NO_CACHE": "1"}
INSTALLING = "raftdeck: installing"


@pytest.fixture(scope="module")
def first_run(tmp_path_factory):
    """Two set-ups at once, without a C compiler: the checkout, their output, and the bytes installed."""
    require_index()
    place = copy_checkout(tmp_path_factory.mktemp("checkout") / "with space")
    variables = {"CC": "false", "PIP_NO_CACHE_DIR": "1", "UV_NO_CACHE": "1"}
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(run, "scripts/demo", "-h", cwd=place, **variables) for _ in range(2)]
    size = sum(path.lstat().st_size for path in (place / ".venv").rglob("*"))
    yield place, "".join(each.result() for each in runs), size
    shutil.rmtree(place)


@pytest.fixture
def checkout(first_run):
    return first_run[0]


def run_example(checkout, page, **variables):
    blocks = [
        step for step in steps_of((ROOT / page).read_text("utf-8")) if isinstance(step, Block)
    ]
    test = next(block.text for block in blocks if "def test_" in block.text)
    (checkout.parent / "test_example.py").write_text(test)
    pytest_ = checkout / ".venv/bin/pytest"
    return run(pytest_, "-qs", "test_example.py", cwd=checkout.parent, **variables)


def test_concurrent_first_runs_install_at_most_100_mb_once(first_run):
    _, said, size = first_run
    assert said.count(INSTALLING) == 1
    assert size < 100e6


def test_the_demo_and_the_readmes_example_need_nothing_more(checkout):
    assert INSTALLING not in run("scripts/demo", *SHORT_DEMO, cwd=checkout, **OFFLINE)
    said = run_example(checkout, "README.md", code=1, **OFFLINE)  # it shows a mistake
    assert "fails if the first Produce on `orders`" in said
    assert INSTALLING not in said
    assert INSTALLING not in run(".venv/bin/raftdeck", "doctor", cwd=checkout, **OFFLINE)


def test_a_command_installs_its_extra_once_or_says_why_it_cannot(checkout):
    up = [".venv/bin/raftdeck", "up", "--detach", "-n", "1", "--engine", "lmdb"]
    said = run(*up, cwd=checkout, code=4, RAFTDECK_NO_INSTALL="1")
    assert "scripts/setup' lmdb" in said
    assert INSTALLING not in said
    assert "package index cannot be reached" in run(*up, cwd=checkout, code=4, **OFFLINE)
    assert INSTALLING not in run("scripts/demo", "-h", cwd=checkout, **OFFLINE)
    for notices in ([f"{INSTALLING} the extra [engines] into .venv: lmdb"], []):
        said = run(*up, cwd=checkout)
        run(".venv/bin/raftdeck", "down", cwd=checkout)
        assert [line for line in said.splitlines() if line.startswith("raftdeck: ")] == notices


def test_an_import_installs_nothing_and_the_setup_of_the_manual_lets_its_example_run(checkout):
    python = (".venv/bin/python", "-c")
    assert INSTALLING not in run(*python, "import aetcd", cwd=checkout, code=1)
    said = run(*python, "from raftdeck import Warehouse", cwd=checkout, code=1)
    assert "scripts/setup' datafusion" in said
    assert INSTALLING not in said
    assert "`scripts/setup etcd`" in (ROOT / "docs/how-to/etcd.md").read_text("utf-8")
    run("scripts/setup", "etcd", cwd=checkout)
    assert INSTALLING not in run_example(checkout, "docs/how-to/etcd.md", **OFFLINE)


def test_a_killed_installation_is_completed_at_the_next_use(checkout):
    with subprocess.Popen(["scripts/setup", "schemas"], cwd=checkout, process_group=0) as setup:
        until(lambda: any(checkout.glob(".venv/lib/*/site-packages/avro")))
        os.killpg(setup.pid, signal.SIGKILL)
    use = "from wal.common.extras import require; require('schemas'); import avro.compatibility"
    run(".venv/bin/python", "-c", use, cwd=checkout)
    assert not (checkout / ".venv/.raftdeck-pending").exists()
    run(".venv/bin/pip", "check", cwd=checkout)
