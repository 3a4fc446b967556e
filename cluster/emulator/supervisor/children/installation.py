"""Another installation of the same raftdeck, whose interpreter runs the gateways of an API (`gateway_libraries`)."""

import msgspec

from wal.common.installation import PREFIX


class Installation(msgspec.Struct, frozen=True):
    """What the supervisor must know to start a module in another installation."""

    python: str
    """The absolute path of its interpreter."""
    prefix: str
    """Its value of `PREFIX`, which differs between a checkout and a wheel."""

    def name_of(self, module: str) -> str:
        """Return the name that one of our modules has in this installation."""
        return self.prefix + module.removeprefix(PREFIX)
