"""A real node that also writes each message that it sends or receives to a file, without using its ring."""

import json
import sys
from pathlib import Path
from unittest.mock import patch

from node.config import NodeConfig
from node.process.main import main
from node.transport.peers import PeerTransport

if __name__ == "__main__":
    config = NodeConfig.load(Path(sys.argv[sys.argv.index("--config") + 1]))
    send, receive = PeerTransport.send, PeerTransport.receive

    def tap(event, messages):
        for m in messages:
            answer = getattr(m, "granted", getattr(m, "ok", None))
            index = getattr(m, "prev_index", getattr(m, "last_index", getattr(m, "index", None)))
            row = event, f"n{m.sender}", f"n{m.to}", type(m).__name__, m.term, index, answer
            file.write(json.dumps(row) + "\n")
        return messages

    with (
        Path(str(config.entry_options["tap"])).open("a", 1, encoding="ascii") as file,
        patch.object(PeerTransport, "send", lambda self, x: send(self, tap("sent", x))),
        patch.object(PeerTransport, "receive", lambda *args: tap("received", receive(*args))),
    ):
        sys.exit(main())
