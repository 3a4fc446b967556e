"""A server that lets a test make connections in a node's name. The first line of a connection is a command.

echo NAME      echo all bytes, and append them to the file NAME
via PORT       connect to a port, and relay both ways
drop PORT N    make N connections that send `echo dropped` and close at once
break          send some bytes, then reset
open KIND      listen on something that the recipe does not name, and answer with its address
knock PORT     connect to a port and close; answer with `ok` or the name of the error
once PORT      listen on a port, answer with `ok`, and then with what the first caller sends
daemon PORT    as `via`, from a child in a session of its own
"""

import contextlib
import os
import socket
import struct
import sys
import threading

HOST = "127.0.0.1"


def connect(address):
    if address.isdigit():
        return socket.create_connection((HOST, int(address)))
    link = socket.socket(socket.AF_UNIX)
    link.connect(address)
    return link


def pump(source, sink, note=len):
    with contextlib.suppress(OSError):
        while piece := source.recv(1 << 16):
            note(piece)
            sink.sendall(piece)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_WR)


def relay(link, address):
    with connect(address) as onward:
        threading.Thread(target=pump, args=(link, onward)).start()
        pump(onward, link)


def listen(link, kind):
    if kind == "unix":
        (server := socket.socket(socket.AF_UNIX)).bind("side.sock")
    else:
        server = socket.socket(type=socket.SOCK_DGRAM if kind == "udp" else socket.SOCK_STREAM)
        server.bind((HOST, 0))
    if kind == "udp":
        server.recv(1)
    server.listen()
    link.sendall(b"side.sock" if kind == "unix" else b"%d" % server.getsockname()[1])
    accept(server)


def serve(link):
    with link, link.makefile("rb", 0) as lines, contextlib.suppress(OSError):
        match lines.readline().decode().split():
            case ["echo", name]:
                with open(name, "ab", 0) as file:
                    pump(link, link, file.write)
            case ["via", address]:
                relay(link, address)
            case ["daemon", address] if not os.fork():
                os.setsid()
                relay(link, address)
                os._exit(0)
            case ["drop", address, count]:
                for _ in range(int(count)):
                    with connect(address) as onward:
                        onward.sendall(b"echo dropped\n.")
            case ["knock", address]:
                try:
                    connect(address).close()
                    link.sendall(b"ok")
                except OSError as error:
                    link.sendall(type(error).__name__.encode())
            case ["once", port]:
                with socket.create_server((HOST, int(port))) as server:
                    link.sendall(b"ok")
                    with server.accept()[0] as first:
                        link.sendall(first.recv(100))
            case ["break"]:
                link.sendall(b"half")
                link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            case ["open", kind]:
                listen(link, kind)


def accept(server):
    while True:
        threading.Thread(target=serve, args=(server.accept()[0],)).start()


if __name__ == "__main__":
    accept(socket.create_server((HOST, int(sys.argv[1])), backlog=1024))
