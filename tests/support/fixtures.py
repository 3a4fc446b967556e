"""The fixtures that all tests may use."""

import shlex
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.emulator.status.events import Event
from dashboard.cli.main import main
from tests.support.frames import frame_of, node_frame
from tests.support.hand import Hand, Start, config_for
from tests.support.homes import fresh_home
from tests.support.paths import PLANTED


@pytest.fixture(autouse=True)
def _process_tests_have_a_home(request):
    if request.node.get_closest_marker("process"):
        request.getfixturevalue("home")


@pytest.fixture
def home(request: pytest.FixtureRequest) -> Iterator[Path]:
    """The directories of one test; those of its module if it uses a cluster of that."""
    if "module_home" in request.fixturenames:
        yield request.getfixturevalue("module_home")
        return
    with fresh_home() as root:
        yield root


class _SelfClosing(socket.socket):
    def __del__(self) -> None:
        self.close()


@pytest.fixture(autouse=True, scope="session")
def _kafka_python_closes_its_sockets() -> Iterator[None]:
    """A client that is closed while it connects drops the socket. That warning would fail any later test."""
    with pytest.MonkeyPatch.context() as patch:
        if inet := sys.modules.get("kafka.net.inet"):
            patch.setattr(inet.KafkaNetSocket, "socket", lambda _, *kind: _SelfClosing(*kind))
        yield


@pytest.fixture(scope="module")
def module_home() -> Iterator[Path]:
    """The directories of a cluster that several tests of a module use."""
    with fresh_home() as root:
        yield root


@pytest.fixture
def start(home: Path) -> Iterator[Start]:
    """Start single nodes below the test's home; what still runs afterwards is killed."""
    hands: list[Hand] = []

    def make(config=None, module="node", **options) -> Hand:
        hands.append(Hand(config or config_for(home), module, options))
        return hands[-1].start()

    yield make
    for hand in hands:
        hand.close()


@pytest.fixture
def healthy_frame():
    """Five nodes, n1 leads."""
    others = (node_frame(n) for n in (2, 3, 4, 5))
    event = Event(1, 1_000, "user", "started", 1, "n1 started")
    return frame_of(node_frame(1, role="leader"), *others, events=(event,))


@pytest.fixture
def make_node():
    return node_frame


@pytest.fixture
def make_frame():
    return frame_of


@pytest.fixture
def planted():
    return PLANTED


@pytest.fixture
def call(capfdbinary):
    """Run a command line in this process: its exit code, stdout (bytes), stderr (text)."""

    def run(*arguments):
        code = main([str(argument) for argument in arguments])
        captured = capfdbinary.readouterr()
        return code, captured.out, captured.err.decode()

    return run


@pytest.fixture
def said(cluster, capfd):
    """Run a command line on the test's cluster. Return stdout, or stderr if it is to fail with `code`."""

    def run(line, code=0):
        assert main([*shlex.split(line), "-c", cluster.spec.name]) == code
        out, errors = capfd.readouterr()
        return errors if code else out

    return run
