"""Finds the jars of an installed Kafka, and the Java that Kafka's own scripts would use."""

import os
import re
from pathlib import Path
from typing import Final

_FOLDERS: Final = "libs", "libexec/libs", "."
"""Those of Kafka's archive, of Homebrew, and of a plain directory of jars."""
_BROKER: Final = re.compile(r"kafka_2\.\d+-((\d+)\..*)\.jar")
_INSTALL: Final = (
    "to install it: unpack Kafka 4 from https://kafka.apache.org/downloads, and set KAFKA_HOME"
)


def values(place: Path | None) -> dict[str, str]:
    """Return the placeholders for the Kafka at `place`, or else at KAFKA_HOME. Raises LookupError."""
    if place is None and not os.environ.get("KAFKA_HOME"):
        raise LookupError(f"KAFKA_HOME is not set; {_INSTALL}")
    home = (place or Path(os.environ["KAFKA_HOME"])).absolute()
    for folder in (home / name for name in _FOLDERS):
        for found in filter(None, (_BROKER.fullmatch(x.name) for x in folder.glob("kafka_*.jar"))):
            if int(found[2]) < 4:
                raise LookupError(f"{home} has Kafka {found[1]}, which is too old; {_INSTALL}")
            if os.pathsep in str(folder):
                raise LookupError(f"{folder}: Java cannot use a path with {os.pathsep!r}; move it")
            return {"classpath": str(folder / "*"), "version": found[1], **_java()}
    raise LookupError(f"{home} has no kafka_2.13-*.jar, and none in libs/; {_INSTALL}")


def _java() -> dict[str, str]:
    home = os.environ.get("JAVA_HOME")
    return {"program": os.path.abspath(os.path.join(home, "bin", "java"))} if home else {}
