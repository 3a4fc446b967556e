"""Passwords in the usual command lines of etcdctl, curl and Kafka's tools."""

import shlex

import pytest

from cluster.common.text.masking import masked
from tests.support.commands import run_raftdeck

WITH_SECRETS = """\
etcdctl --user root:tr0mb get k
etcdctl --user=root:tr0mb get k
etcdctl --user 'root:a b=tr0mb' get k
etcdctl --user root --password tr0mb get k
etcdctl --password=tr0mb get k
etcdctl user add alice:tr0mb
etcdctl user add alice --new-user-password tr0mb
env ETCDCTL_USER=root:tr0mb etcdctl get k
curl -u root:tr0mb localhost
curl -uroot:tr0mb localhost
curl -sSu root:tr0mb localhost
curl -U proxy:tr0mb --proxy-user proxy:tr0mb localhost
curl --cert client.pem:tr0mb -E client.pem:tr0mb localhost
curl --oauth2-bearer tr0mb localhost
curl -H 'Authorization: Bearer tr0mb' -H Authorization:tr0mb -H 'X-Api-Key: tr0mb' localhost
curl -d '{"name":"root","password":"tr0mb"}' -d 'name=root&password=tr0mb' localhost
curl https://tr0mb@localhost/x
curl root:tr0mb@localhost:2379/version
curl http://root:tr0mb@localhost http://:tr0mb@localhost http://root:a/b@c-tr0mb@localhost/x
curl 'http://localhost/?user=root&access_token=tr0mb'
app --endpoints=http://a:tr0mb@n1:2379,http://a:tr0mb@n2:2379 'jdbc:sqlserver://db;password=tr0mb'
kcat -X sasl.password=tr0mb -Xssl.key.password=tr0mb
kafka-console-producer.sh --producer-property 'sasl.jaas.config=Plain required password="tr0mb";'
kafka-configs.sh --add-config 'SCRAM-SHA-256=[iterations=8192,password=tr0mb]'
kafka-avro-console-consumer --property basic.auth.user.info=me:tr0mb
java -Djavax.net.ssl.keyStorePassword=tr0mb App
sh -c 'etcdctl --user root:tr0mb put a b'
sh -c 'curl -u "root:a tr0mb" localhost'
sh -c 'app --password tr0mb; echo done'
sh -c 'ETCDCTL_USER=root:tr0mb etcdctl get k'
"""
HARMLESS = """\
etcdctl --user root --endpoints http://127.0.0.1:2379,http://127.0.0.1:2380 put app=web a:b
python -u worker.py --listen 127.0.0.1:80
curl http://127.0.0.1:80/people/me@example.org
sh -c "grep -E 'a:b' f && ./verify"
kcat -b 127.0.0.1:9092 -K: -X acks=all
sh -c 'etcdctl put key value && etcdctl get key'
"""


@pytest.mark.parametrize("line", WITH_SECRETS.splitlines())
def test_a_password_is_hidden_and_the_program_is_not(line):
    words = shlex.split(line)
    shown = masked(words)
    assert "tr0mb" not in " ".join(shown)
    assert (shown[0], len(shown)) == (words[0], len(words))


@pytest.mark.parametrize("line", HARMLESS.splitlines())
def test_a_line_without_a_password_stays(line):
    assert masked(shlex.split(line)) == shlex.split(line)


def test_the_user_and_the_host_stay():
    words = ["--user", "root:x", "http://me:x@n1:2379/v3", "get"]
    assert masked(words) == ["--user", "root:***", "http://me:***@n1:2379/v3", "get"]


@pytest.mark.process
@pytest.mark.long(3)
def test_only_the_script_that_repeats_a_run_has_the_password_of_a_users_node(home):
    run_raftdeck(
        "test", "--out", home / "out", "--bin", "/bin/false", "-w", "echo", "--", "-u", "a:tr0mb"
    )
    files = [path for path in home.glob("out/*/*") if path.is_file()]
    assert [path.name for path in files if b"tr0mb" in path.read_bytes()] == ["repro.sh"]


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    "line",
    [
        "run --etcd -n 1 -- true --user root:tr0mb",
        pytest.param(
            "crash-test --setup 'true -u a:tr0mb' --check 'true -u b:tr0mb' -- sh -c 'echo > f # -uc:tr0mb'",
            marks=pytest.mark.tracing,
        ),
    ],
)
def test_no_report_of_a_run_shows_a_password(home, line):
    name, *words = shlex.split(line)
    run_raftdeck(name, "--out", home / "out", "--junit", home / "out/junit.xml", *words)
    reports = [
        *home.glob("out/*/report.html"),
        *home.glob("out/*/results.json"),
        home / "out/junit.xml",
    ]
    assert len(reports) == 3
    assert [path.name for path in reports if "tr0mb" in path.read_text()] == []
