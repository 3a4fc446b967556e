"""The errors of etcd's users and roles. Clients compare their codes and texts."""

from enum import Enum

from grpc import StatusCode

from cluster.services.etcd.messages import CallError


class Reason(Enum):
    """A code and a text of etcd's rpctypes/error.go."""

    NO_ROOT_USER = StatusCode.FAILED_PRECONDITION, "root user does not exist"
    NO_ROOT_ROLE = StatusCode.FAILED_PRECONDITION, "root user does not have root role"
    USER_EXISTS = StatusCode.FAILED_PRECONDITION, "user name already exists"
    USER_EMPTY = StatusCode.INVALID_ARGUMENT, "user name is empty"
    USER_NOT_FOUND = StatusCode.FAILED_PRECONDITION, "user name not found"
    ROLE_EXISTS = StatusCode.FAILED_PRECONDITION, "role name already exists"
    ROLE_EMPTY = StatusCode.INVALID_ARGUMENT, "role name is empty"
    ROLE_NOT_FOUND = StatusCode.FAILED_PRECONDITION, "role name not found"
    ROLE_NOT_GRANTED = StatusCode.FAILED_PRECONDITION, "role is not granted to the user"
    NO_PERMISSION_GIVEN = StatusCode.INVALID_ARGUMENT, "permission not given"
    PERMISSION_NOT_GRANTED = StatusCode.FAILED_PRECONDITION, "permission is not granted to the role"
    DENIED = StatusCode.PERMISSION_DENIED, "permission denied"
    NOT_ENABLED = StatusCode.FAILED_PRECONDITION, "authentication is not enabled"
    LOGIN_FAILED = StatusCode.INVALID_ARGUMENT, "authentication failed, invalid user ID or password"
    INVALID_TOKEN = StatusCode.UNAUTHENTICATED, "invalid auth token"
    OLD_REVISION = StatusCode.INVALID_ARGUMENT, "revision of auth store is old"
    INVALID_CHANGE = StatusCode.INVALID_ARGUMENT, "invalid auth management"


class AuthError(CallError):
    """A refusal that has changed nothing."""

    def __init__(self, reason: Reason) -> None:
        super().__init__(*reason.value)


def untranslated(text: str) -> CallError:
    """Return an error that etcd passes on from its package `auth` without giving it a code."""
    return CallError(StatusCode.UNKNOWN, text, prefix="auth: ")
