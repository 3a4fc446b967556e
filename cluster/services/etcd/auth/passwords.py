"""Hashes passwords with scrypt, in threads. A stored hash is the salt and then the derived key."""

import asyncio
import hashlib
import secrets
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from grpc import StatusCode

from cluster.services.etcd.messages import CallError

PASSWORD_BYTES_MAX: Final = 72
"""The limit of bcrypt, which etcd uses."""
_SALT_BYTES: Final = 16
_SCRYPT: Final = partial(hashlib.scrypt, n=1 << 14, r=8, p=1, dklen=32)
"""Takes 16 MiB, and about as long as etcd's bcrypt. Stored hashes depend on these numbers."""
_THREADS: Final = ThreadPoolExecutor(2, "passwords")
"""Many logins at once must not occupy the default threads of the loop. A thread starts at its first use."""


async def hash_password(password: str) -> bytes:
    """Return a hash with a new salt. Raises `CallError`."""
    if len(password.encode()) > PASSWORD_BYTES_MAX:
        text = f"password length exceeds {PASSWORD_BYTES_MAX} bytes"
        raise CallError(StatusCode.UNKNOWN, text, prefix="bcrypt: ")
    return await _hash(password, secrets.token_bytes(_SALT_BYTES))


async def matches(password: str, stored: bytes) -> bool:
    """Tell whether a password has this hash. An empty hash matches nothing."""
    return secrets.compare_digest(await _hash(password, stored[:_SALT_BYTES]), stored)


async def _hash(password: str, salt: bytes) -> bytes:
    derive = partial(_SCRYPT, password.encode(), salt=salt)
    return salt + await asyncio.get_running_loop().run_in_executor(_THREADS, derive)
