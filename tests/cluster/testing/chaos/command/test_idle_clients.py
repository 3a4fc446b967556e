"""`raftdeck run` tells a program that works through an outage from one whose library only reconnects."""

import sys
from pathlib import Path

import pytest

from tests.support.commands import run_raftdeck
from tests.support.servers import toy_recipe

pytestmark = [pytest.mark.process, pytest.mark.linux, pytest.mark.long(10)]

SCENARIO = """
title = "The only node dies"
seconds = 5
cluster = { nodes = 1 }
step = [{ at = 3, do = "node kill n1 --for 2s" }]
"""
KAFKA = """
from confluent_kafka import Producer
producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0})
def ask():
    producer.produce("orders", b"pizza")
    assert not producer.flush(60)
"""
GRPC = """
import grpc
channel = grpc.insecure_channel(os.environ["ETCD_ENDPOINTS"], [("grpc.lb_policy_name", "round_robin")])
def ask():
    channel.unary_unary("/etcdserverpb.KV/Put")(b"\\n\\1a", timeout=60, wait_for_ready=True)
"""
CONNECT = """
host, port = os.environ["RAFTDECK_ENDPOINTS"].split(":")
def connect():
    return socket.create_connection((host, int(port)), 60)
"""
ONE_SHOT = f"""{CONNECT}
def ask():
    with contextlib.suppress(OSError), connect() as link:
        link.sendall(b"ping\\n")
"""
RECONNECTING = f"""{CONNECT}
def stay_connected():
    while True:
        with contextlib.suppress(OSError), connect() as link:
            link.recv(1)
        time.sleep(0.1)
threading.Thread(target=stay_connected, daemon=True).start()
def ask():
    pass
"""
SILENT = f"""{CONNECT}
def ask():
    connect().close()
"""
SLEEPS = "ask(); time.sleep(10)"
WORKS = """
ask()
end = time.monotonic() + 8
while time.monotonic() < end:
    time.sleep(0.5)
    ask()
"""


@pytest.mark.parametrize(
    ("api", "program", "code"),
    [
        pytest.param("--kafka", KAFKA + SLEEPS, 3, id="idle-librdkafka"),
        pytest.param("--kafka", KAFKA + WORKS, 0, id="busy-librdkafka"),
        pytest.param("--etcd", GRPC + SLEEPS, 3, id="idle-grpc"),
        pytest.param("", RECONNECTING + SLEEPS, 3, id="idle-library-of-a-server"),
        pytest.param("", SILENT + SLEEPS, 3, id="no-bytes-at-a-server"),
        pytest.param("", ONE_SHOT + WORKS, 0, id="retries-at-a-server"),
    ],
)
def test_only_a_program_that_works_during_the_outage_passes(home, monkeypatch, api, program, code):
    monkeypatch.chdir(home)
    Path("kill.toml").write_text(SCENARIO)
    Path("program.py").write_text(f"import contextlib, os, socket, threading, time\n{program}")
    options = [api or f"--server={toy_recipe(home)}", "--scenario", "kill.toml", "--seconds", 5]

    done = run_raftdeck("run", *options, "--", sys.executable, "program.py")

    assert done.returncode == code, done.stdout + done.stderr
    assert f"requests met {int(code == 0)} of 1 faults" in done.stdout + done.stderr
    assert ("--network packets" in done.stdout + done.stderr) == (code == 3 and not api)
