"""A server for the tests of recipes: `toy_server.py HOST PORT [WORD ...]`. It answers lines, and HTTP's GET.

Its role is the content of the file `role` in its directory. `write WORD` appends to the file `words.log`, and
`sync WORD` also syncs it. Both answer `ok` or the name of the error, and `sync! WORD` exits after an error.
"""

import errno
import json
import os
import signal
import socketserver
import subprocess
import sys
from pathlib import Path


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        line = self.rfile.readline()
        if line.startswith(b"GET "):
            while self.rfile.readline().strip():
                pass
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
        if line.startswith(b"exit"):
            os._exit(7)
        if line.startswith(b"words"):
            self.wfile.write(json.dumps(sys.argv[3:]).encode())
        elif line.startswith((b"write ", b"sync")):
            self.wfile.write(store(*line.split()).encode())
        elif line:
            self.wfile.write(Path("role").read_bytes())


def store(how, word):
    try:
        with open("words.log", "ab", buffering=0) as file:
            while word:
                word = word[file.write(word) :]
            if how != b"write":
                os.fsync(file.fileno())
    except OSError as error:
        if how == b"sync!":
            print("a long trace\n" * 100, flush=True)
            os._exit(1)
        return errno.errorcode[error.errno]
    return "ok"


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


if __name__ == "__main__":
    if "--fail" in sys.argv:
        sys.exit("reading the configuration\nfatal: no such flag")
    if "--stubborn" in sys.argv:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    if "--daemon" in sys.argv:
        subprocess.Popen(["sleep", "600"], start_new_session=True)
    print("the toy listens", flush=True)
    Server((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
