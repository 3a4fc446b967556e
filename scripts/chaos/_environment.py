"""If this Python lacks raftdeck, importing this starts the script again in `.venv`, which the first run sets up."""

import os
import sys
from importlib.util import find_spec
from pathlib import Path

if not all(map(find_spec, ("raftdeck", "cluster", "msgspec", "zmq"))):
    sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

    from scripts import _setup

    try:
        _setup.require_python(sys.argv[0], sys.argv[1:])
        python = str(_setup.ensure(parts=()))
    except _setup.SetupError as error:
        _setup.fail(str(error))
    except KeyboardInterrupt:
        sys.exit(130)
    if Path(sys.prefix) == _setup.VENV and not sys.flags.no_site:
        _setup.fail(f"{_setup.VENV} lacks packages; delete it, and run this again")
    os.execve(python, [python, *sys.argv], _setup.child_environment())
