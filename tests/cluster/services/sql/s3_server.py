"""SeaweedFS as an S3 server, for a process in a network namespace that has only loopback."""

import contextlib
import fcntl
import json
import socket
import struct
import subprocess

import pyarrow.fs

from tests.support.waiting import until

PORT = 8333
SETTINGS = {
    "AWS_ENDPOINT_URL": f"http://127.0.0.1:{PORT}",
    "AWS_REGION": "us-east-1",
    "AWS_ACCESS_KEY_ID": "reader",
    "AWS_SECRET_ACCESS_KEY": "a/Secret+for-examples",
}
_SIOCSIFFLAGS, _IFF_UP = 0x8914, 1


def is_isolated():
    return [name for _, name in socket.if_nameindex()] == ["lo"]


def bring_loopback_up():
    with socket.socket() as handle:
        fcntl.ioctl(handle, _SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", _IFF_UP))


@contextlib.contextmanager
def serving(directory):
    """Yield the server's file system, which has the bucket `shop`."""
    assert is_isolated()
    key, secret = SETTINGS["AWS_ACCESS_KEY_ID"], SETTINGS["AWS_SECRET_ACCESS_KEY"]
    user = {"name": key, "credentials": [{"accessKey": key, "secretKey": secret}]}
    (directory / "s3.json").write_text(json.dumps({"identities": [user | {"actions": ["Admin"]}]}))
    command = [
        "weed", "server", "-dir=.", "-ip=127.0.0.1", "-s3", "-s3.config=s3.json", f"-s3.port={PORT}",
        "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=30",
        "-volume.minFreeSpace=0", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock",
    ]  # fmt: skip
    with (directory / "weed.log").open("w") as log:
        server = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
    try:
        files = pyarrow.fs.S3FileSystem(
            access_key=key,
            secret_key=secret,
            region=SETTINGS["AWS_REGION"],
            endpoint_override=SETTINGS["AWS_ENDPOINT_URL"],
            allow_bucket_creation=True,
        )
        until(lambda: _creates_bucket(files, server), 300)
        yield files
    finally:
        server.kill()
        server.wait()


def _creates_bucket(files, server):
    assert server.poll() is None, "the server has ended; see weed.log"
    try:
        files.create_dir("shop")
        with files.open_output_stream("shop/ready") as file:
            file.write(b"ready")
    except OSError:
        return False
    return True
