"""Which release this is, and the refusal of a running cluster of another one."""

import re
from pathlib import Path
from typing import Final

from cluster.common.exits import UnfitEnvironmentError

VERSION: Final = "0.21.0"
"""As in pyproject.toml. Reading it from the installation's metadata would slow every command down."""


class OtherVersionError(UnfitEnvironmentError):
    """A running cluster was started by another version of raftdeck, whose requests and replies may differ."""


def check_version(cluster: str, version: str, data_dir: str) -> None:
    """Raise `OtherVersionError` unless the supervisor of a cluster runs this version."""
    if version == VERSION:
        return
    from cluster.common.files.known import how_to_start_again

    raise OtherVersionError(
        f"cluster {cluster!r} runs raftdeck {version}, and this is raftdeck {VERSION}. Its data stays"
        f" if you stop it: raftdeck down -c {cluster}; then {how_to_start_again(Path(data_dir))}"
    )


def versions() -> dict[str, str | None]:
    """Return the versions of what raftdeck can use. Other distributions of the environment may be private."""
    import platform
    from importlib import metadata

    found: dict[str, str | None] = {
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "system": platform.platform(),
    }
    for requirement in ["raftdeck", *(metadata.requires("raftdeck") or ())]:
        name = re.split(r"[^\w.-]", requirement)[0]
        found[name] = next((dist.version for dist in metadata.distributions(name=name)), None)
    return found
