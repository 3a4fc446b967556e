"""A user's client may be annotated with names that only type checkers import."""

from cluster.kinds.server.clients.runner import _shape


class Client:
    def read(self, key: OnlyForTypeCheckers): ...  # noqa: F821


def test_the_parameters_of_a_method_are_read_without_its_annotations():
    assert _shape(Client, "read") == [["key"], 1, 1]
