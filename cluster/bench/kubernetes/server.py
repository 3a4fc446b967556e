"""A real kube-apiserver on 127.0.0.1, for the bench and for the tests. It runs without kubelets or controllers."""

import contextlib
import http.client
import secrets
import shutil
import ssl
import subprocess
from collections.abc import Iterable, Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Final, override

from cluster.bench.children import ChildError, free_ports, wait_until
from cluster.common.closing import Closing
from cluster.common.files.endpoints import HOST

PROGRAMS: Final = {
    "kube-apiserver": "install conda-forge's package kubernetes-server, and add it to PATH",
    "openssl": "on Debian, run: apt install openssl",
}
SOCKET_TIMEOUT_S: Final = 30.0
UNANSWERED: Final = (OSError, http.client.HTTPException)
"""What a request raises if the connection fails."""


def missing_program() -> str:
    """Name a program that is not installed, and say how to get it. Empty if there is none."""
    missing = (f"{name}; {how}" for name, how in PROGRAMS.items() if shutil.which(name) is None)
    return next((f"not installed: {text}" for text in missing), "")


class ApiServer(Closing):
    """One kube-apiserver. Many threads may send requests, each on a connection of its own."""

    def __init__(self, endpoints: Iterable[str], directory: Path) -> None:
        """Start it on these HOST:PORTs of etcd's API, and wait until it is ready. Raises `ChildError`.

        Its keys and its log are in `directory`, which must be new.
        """
        directory.mkdir(mode=0o700)
        self.log = directory / "kube-apiserver.log"
        self._certificate = directory / "apiserver.crt"
        (self._port,) = free_ports(1)
        token = secrets.token_hex(16)
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        (directory / "tokens.csv").write_text(f"{token},admin,1,system:masters\n", encoding="ascii")
        keygen = ["openssl", "genrsa", "-out", "accounts.key", "2048"]
        made = subprocess.run(keygen, cwd=directory, capture_output=True, text=True, check=False)
        if made.returncode:
            raise ChildError(f"openssl: {made.stderr.strip()}")
        command = [
            "kube-apiserver",
            "--etcd-servers",
            ",".join(f"http://{one}" for one in endpoints),
            "--bind-address",
            HOST,
            "--secure-port",
            str(self._port),
            "--cert-dir",
            ".",
            # The reconciler would publish this address, and refuses one on loopback.
            "--advertise-address",
            HOST,
            "--endpoint-reconciler-type",
            "none",
            "--token-auth-file",
            "tokens.csv",
            "--service-account-issuer",
            f"https://{HOST}",
            "--service-account-key-file",
            "accounts.key",
            "--service-account-signing-key-file",
            "accounts.key",
        ]
        with self.log.open("wb") as log:
            self._process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
        with contextlib.ExitStack() as opening:
            opening.callback(self.close)
            wait_until(self._is_ready, "kube-apiserver does not become ready")
            opening.pop_all()

    @override
    def close(self) -> None:
        """Kill it. All its state is in the store."""
        self._process.kill()
        self._process.wait()

    @contextlib.contextmanager
    def connect(self) -> Iterator[http.client.HTTPSConnection]:
        """Yield a connection. After `close`, its next request opens it again."""
        trust = ssl.create_default_context(cafile=self._certificate)
        link = http.client.HTTPSConnection(
            HOST, self._port, timeout=SOCKET_TIMEOUT_S, context=trust
        )
        with contextlib.closing(link):
            yield link

    def send(
        self, link: http.client.HTTPSConnection, path: str, body: bytes | None = None
    ) -> http.client.HTTPResponse:
        """Send a GET, or a POST with a body. Raises `UNANSWERED`, or `ChildError` if the server has ended."""
        self._require_running()
        link.request("GET" if body is None else "POST", path, body, self._headers)
        return link.getresponse()

    def _require_running(self) -> None:
        if (code := self._process.poll()) is not None:
            last = self.log.read_text("utf-8", "replace").strip().rpartition("\n")[2]
            raise ChildError(f"kube-apiserver ended with code {code}: {last}")

    def _is_ready(self) -> bool:
        self._require_running()
        # The server creates the namespace `default` in the background.
        return self._has("/readyz") and self._has("/api/v1/namespaces/default")

    def _has(self, path: str) -> bool:
        try:
            with self.connect() as link, self.send(link, path) as response:
                return response.status == HTTPStatus.OK
        except UNANSWERED:  # it has no certificate yet, or does not listen
            return False
