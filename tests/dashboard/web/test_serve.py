"""`raftdeck serve`, through its real websocket and in a real browser."""

import asyncio
import json
import re
import signal
import socket
import string
import subprocess
import time
import urllib.request
from contextlib import asynccontextmanager, contextmanager

import aiohttp
import psutil
import pytest
from raftdeck import ClusterSpec, LocalCluster
from yarl import URL

from tests.dashboard.emulator import Emulator
from tests.support.commands import RAFTDECK
from tests.support.refusals import need_strace
from tests.support.tools import need
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process

SERVE = [*RAFTDECK, "serve", "--port", "0"]
WAIT_S = 90


@pytest.fixture(scope="module")
def cluster(module_home):
    with LocalCluster.launch(ClusterSpec(name="w", data_dir=module_home / "w", nodes=1)) as running:
        running.wait_ready(WAIT_S)
        yield running


@contextmanager
def serving(directory, *options):
    """Yield the address and the process of a server that runs in a directory."""
    with subprocess.Popen(
        [*SERVE, *options], stdout=subprocess.PIPE, text=True, cwd=directory
    ) as process:
        try:
            assert process.stdout is not None
            yield URL(process.stdout.readline().strip()), process
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    return tmp_path_factory.mktemp("serve")


@pytest.fixture(scope="module")
def url(cluster, place):
    with serving(place) as (address, _):
        yield address


class Tab:
    """What a browser does: it sends keys, and shows what comes back."""

    def __init__(self, websocket):
        self.websocket, self.screen = websocket, Emulator(120, 30)

    async def sees(self, text, *, is_shown=True):
        """Wait until a text is there, or gone. A new screen may arrive in several messages."""
        deadline = time.monotonic() + WAIT_S
        while (text in self.screen.text) != is_shown:
            assert time.monotonic() < deadline, f"{text!r}, {is_shown=}:\n{self.screen.text}"
            self.screen.feed((await self.websocket.receive_bytes(timeout=WAIT_S)).decode())

    async def types(self, keys, then):
        assert then not in self.screen.text
        await self.websocket.send_json(["stdin", keys])
        await self.sees(then)


@asynccontextmanager
async def tab_of(url, size="width=120&height=30"):
    async with (
        aiohttp.ClientSession() as session,
        session.ws_connect(f"{url}ws?{size}", origin=str(url.origin())) as websocket,
    ):
        yield Tab(websocket)


def status_of(url, **headers):
    """Return the status of a request. For a path that ends in "ws", ask for a websocket."""

    async def ask():
        async with aiohttp.ClientSession(headers=headers) as session:
            try:
                if url.name == "ws":
                    async with session.ws_connect(url):
                        return 101
                async with session.get(url) as answer:
                    return answer.status
            except aiohttp.WSServerHandshakeError as error:
                return error.status

    return asyncio.run(ask())


@pytest.mark.long(10)
def test_a_missing_or_wrong_token_is_refused_everywhere(url):
    origin, token = url.origin(), url.parts[1]
    for start in (origin, origin / token[:-1], origin / f"{token}x", origin / "ä"):
        for path in ("", "ws", "static/js/textual.js", "download/key"):
            assert status_of(start / path, Origin=str(origin)) == 403
    assert status_of(url) == status_of(origin / token) == 200
    assert status_of(url / "static/js/textual.js") == 200
    assert status_of(url / "download/key") == 404


@pytest.mark.long(1)
def test_a_foreign_origin_is_refused_although_it_knows_the_token(url):
    for origin in (
        "http://evil.example",
        "http://127.0.0.1:1",
        "null",
        f"{url.origin()}.evil.example",
    ):
        assert status_of(url / "ws", Origin=origin) == 403
    assert status_of(url / "ws") == 403


@pytest.mark.long(3)
def test_a_foreign_name_for_this_machine_is_refused_and_a_tunnel_is_not(url):
    for host in (f"evil.example:{url.port}", "localhost.evil.example"):
        assert status_of(url / "ws", Host=host, Origin=f"http://{host}") == 403
        assert status_of(url, Host=host) == 403
    assert status_of(url, Host="localhost:1", Origin="http://localhost:1") == 200


@pytest.mark.long(30)
def test_a_read_only_tab_changes_nothing_and_opens_no_file(cluster, url, place):
    async def visit():
        async with tab_of(url) as tab:
            await tab.sees("▲ LEADER")
            await tab.types("xk", then="faults are disabled")
            await tab.types("S", then="no screenshot from a browser")
            await tab.types(":kill n1\r", then="no command 'kill n1'")
            await tab.types(":mark mine\r", then="'mine' is kept until you leave")
            await tab.types(":screenshot\r", then="no screenshot from a browser")
            await tab.types("Q", then="no SQL in a browser")
            await tab.types("w", then="the WAL microscope reads files")
            await tab.types(":sql\r", then="no SQL in a browser")

    seen = cluster.events()[-1].sequence
    asyncio.run(visit())
    assert [event for event in cluster.events(seen) if event.cause == "user"] == []
    assert list(place.iterdir()) == []


@pytest.mark.long(10)
def test_the_large_view_of_a_read_only_tab_shows_no_key_or_value(cluster, url):
    with cluster.client() as client:
        client.put(b"pin", b"owl")
    assert wait_until(lambda: "pin←owl" in repr(cluster.frame()))

    async def visit():
        async with tab_of(url) as tab:
            await tab.sees("▲ LEADER")
            await tab.types("L", then="box: entry with")
            assert "owl" not in tab.screen.text

    asyncio.run(visit())


@pytest.mark.long(10)
def test_no_key_lets_a_read_only_tab_write_or_read_the_files_of_nodes(cluster, place):
    """It also covers keys that are added later."""
    need_strace()

    async def visit(url):
        async with tab_of(url) as tab:
            await tab.sees("▲ LEADER")
            for number, key in enumerate(
                sorted({*string.ascii_letters, *string.punctuation} - {*"q:/"})
            ):
                await tab.types(f"G{key}:mark m{number}\r\x7f", then=f"'m{number}'")
            await tab.types("G\r", then="Node n1")
            for _ in range(10):  # a page reads its files at every fifth picture
                await tab.websocket.receive_bytes(timeout=WAIT_S)

    seen, trace = cluster.events()[-1].sequence, cluster.spec.data_dir.parent / "trace"
    command = ["strace", "-f", "-e", "trace=%file", "-o", str(trace), *SERVE]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=place) as tracer:
        assert tracer.stdout is not None
        try:
            asyncio.run(visit(URL(tracer.stdout.readline().strip())))
        finally:
            for server in psutil.Process(tracer.pid).children():
                server.terminate()
    calls = trace.read_text().splitlines()
    assert [call for call in calls if f"{cluster.spec.node_dir(1)}" in call] == []
    harmless = re.compile(
        r"__pycache__|recording\.db-(wal|shm)"
    )  # each reader of SQLite opens these
    assert [call for call in calls if "O_CREAT" in call and not harmless.search(call)] == []
    assert [event for event in cluster.events(seen) if event.cause == "user"] == []


@pytest.mark.long(10)
def test_with_allow_faults_the_same_keys_kill_a_node_but_run_no_sql(cluster, place):
    async def visit(url):
        async with tab_of(url) as tab:
            await tab.sees("▲ LEADER")
            await tab.types("Q", then="no SQL in a browser")
            await tab.types("S", then="no screenshot from a browser")
            await tab.types("xk", then="KILLED")
            await tab.sees("▲ LEADER", is_shown=False)
            await tab.types("u", then="▲ LEADER")
            await tab.types("\r", then="Threads")

    with serving(place, "--allow-faults") as (url, _):
        asyncio.run(visit(url))
    assert "killed" in [event.kind for event in cluster.events()]


@pytest.mark.long(10)
def test_one_server_has_an_address_for_faults_and_one_for_viewers(cluster, place):
    async def visit(own, shared):
        async with tab_of(shared) as viewer, tab_of(own) as teacher:
            await viewer.sees("▲ LEADER")
            await viewer.types("xk", then="faults are disabled")
            await teacher.sees("▲ LEADER")
            await teacher.types("xk", then="KILLED")
            await viewer.sees("a user")
            await teacher.types("u", then="▲ LEADER")

    with serving(place, "--allow-faults", "--tabs", "1") as (own, process):
        asyncio.run(visit(own, URL(process.stdout.readline().strip())))


@pytest.mark.long(10)
def test_tabs_are_bounded_and_a_closed_one_makes_room_even_if_its_process_hangs(cluster, place):
    async def visit(url, server):
        async with tab_of(url) as first:
            await first.sees("▲ LEADER")
            async with tab_of(url) as second:
                await second.sees("Too many tabs are open (--tabs 1)")
            (process,) = server.children()
            process.suspend()
        assert await asyncio.to_thread(wait_until, lambda: not server.children())
        async with tab_of(url) as third:
            await third.sees("▲ LEADER")

    with serving(place, "--tabs", "1") as (url, process):
        asyncio.run(visit(url, psutil.Process(process.pid)))


@pytest.mark.long(10)
def test_a_huge_size_is_cut_and_nonsense_closes_the_tab(cluster, place):
    async def visit(url, server):
        async with tab_of(url, "width=99999&height=99999") as tab:
            await tab.websocket.receive_bytes(timeout=WAIT_S)
            assert server.children()[0].environ()["COLUMNS"] == "500"
            await tab.websocket.send_json(["resize", {"width": None}])
            async for _ in tab.websocket:
                pass
            assert tab.websocket.close_code == aiohttp.WSCloseCode.UNSUPPORTED_DATA

    with serving(place) as (url, process):
        asyncio.run(visit(url, psutil.Process(process.pid)))


@pytest.mark.long(10)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_the_tabs_end_with_the_server_and_the_cluster_stays(cluster, place, number):
    async def visit(url, process):
        async with tab_of(url) as tab:
            await tab.sees("▲ LEADER")
            (child,) = psutil.Process(process.pid).children()
            process.send_signal(number)
            async for _ in tab.websocket:
                pass
            return child

    with serving(place) as (url, process):
        child = asyncio.run(visit(url, process))
        assert process.wait(WAIT_S) == (130 if number == signal.SIGINT else -number)
    assert wait_until(lambda: not child.is_running() or child.status() == psutil.STATUS_ZOMBIE)
    assert cluster.wait_ready(WAIT_S)


@pytest.mark.long(10)
def test_serve_starts_no_cluster_and_says_when_its_port_is_taken(cluster, url):
    for options, code in ((["--cluster", "none"], 5), (["--port", str(url.port)], 4)):
        done = subprocess.run([*SERVE, *options], capture_output=True, text=True, check=False)
        assert (done.returncode, done.stdout) == (code, ""), done.stderr


@pytest.fixture
def browser():
    """Yield a function that sends a WebDriver command to headless Chromium."""
    need("chromedriver")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def send(path, document=None, method="POST"):
        body = json.dumps(document or {}).encode()
        request = urllib.request.Request(
            f"http://127.0.0.1:{port}/session{path}", body, method=method
        )
        with direct.open(request, timeout=WAIT_S) as answer:
            return json.load(answer)["value"]

    options = {"args": ["--headless=new", "--no-sandbox", "--disable-dev-shm-usage"]}
    wishes = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "SEVERE"}}
    with subprocess.Popen(["chromedriver", f"--port={port}"]) as driver:
        try:
            assert wait_until(psutil.Process(driver.pid).net_connections)
            session = send("", {"capabilities": {"alwaysMatch": wishes}})["sessionId"]
            yield lambda path, document: send(f"/{session}/{path}", document)
            send(f"/{session}", method="DELETE")
        finally:
            driver.terminate()


@pytest.mark.long(10)
def test_chromium_shows_the_page_without_the_internet_and_its_keys_arrive(url, browser):
    def value(script):
        return browser("execute/sync", {"script": f"return {script}", "args": []})

    own = url.with_host("localhost")
    browser("url", {"url": str(own)})
    assert wait_until(lambda: "-first-byte" in value("document.body.className"))
    loaded = value("performance.getEntriesByType('resource').map(entry => entry.name)")
    assert loaded
    assert all(name.startswith(str(own)) for name in loaded)
    press = [{"type": kind, "value": "q"} for kind in ("keyDown", "keyUp")]
    browser("actions", {"actions": [{"type": "key", "id": "keys", "actions": press}]})
    assert wait_until(lambda: "-closed" in value("document.body.className"))
    assert browser("se/log", {"type": "browser"}) == []


@pytest.mark.long(10)
def test_a_long_paste_does_not_end_the_tab(url, browser):
    def value(script):
        return browser("execute/sync", {"script": script, "args": []})

    def press(key):
        keys = [{"type": kind, "value": key} for kind in ("keyDown", "keyUp")]
        browser("actions", {"actions": [{"type": "key", "id": "keys", "actions": keys}]})

    browser("url", {"url": str(url.with_host("localhost"))})
    assert wait_until(lambda: "-first-byte" in value("return document.body.className"))
    value("""
        const send = WebSocket.prototype.send;
        WebSocket.prototype.send = function (message) {
            this.addEventListener("close", (event) => { window.closeCode = event.code; });
            send.call(this, message);
        };""")
    press(":")
    value("""
        const clipboardData = new DataTransfer();
        clipboardData.setData("text/plain", "€".repeat(30000));
        document.querySelector("textarea").dispatchEvent(new ClipboardEvent("paste", {clipboardData}));""")
    press("\ue007")  # Enter
    press("q")
    assert wait_until(lambda: value("return window.closeCode"), WAIT_S)
    assert value("return window.closeCode") == aiohttp.WSCloseCode.OK
