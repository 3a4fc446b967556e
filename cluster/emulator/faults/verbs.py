"""The verbs of `cluster.emulator.faults.table` as methods: `cluster.net.delay("leader", by="50ms", seconds=2)`.

`cluster.emulator.faults.typed_verbs` has their signatures, for editors and type checkers. The table of verbs is
imported late, because most connections to a cluster cause no fault.
"""

# `inspect.signature` evaluates the annotations of public functions, and some name what only type checkers import.
from __future__ import annotations

from collections.abc import Callable, Collection
from inspect import Parameter, Signature
from typing import TYPE_CHECKING, override

from cluster.common.text.suggestions import choices
from cluster.emulator.faults.result import ActionResult

if TYPE_CHECKING:
    from cluster.emulator.faults.table import Action, Group


class Verbs:
    """The verbs of one group. They take what the command line takes, and raise `CommandError`.

    A keyword is the flag without its dashes; `--for` is `seconds`. A time is a number of seconds, or a
    text such as "50ms". A selector may be the number of a node, or a list of them.
    """

    def __init__(self, group: Group, act: Callable[..., ActionResult]) -> None:
        self._group = group
        self._act = act

    @override
    def __dir__(self) -> list[str]:
        from cluster.emulator.faults.table import ACTIONS

        return [action.method for action in ACTIONS if action.group == self._group]

    if not TYPE_CHECKING:  # a type checker would accept every name

        def __getattr__(self, word: str) -> Callable[..., ActionResult]:
            return self._method(word)

    def _method(self, word: str) -> Callable[..., ActionResult]:
        """Return the function that runs the verb `word`. Raises `AttributeError` if the group has no such verb."""
        from cluster.emulator.faults.table import ACTIONS_BY_COMMAND

        verb = ACTIONS_BY_COMMAND.get(f"{self._group} {word.replace('_', '-')}")
        if verb is None:
            raise AttributeError(f"{self._group} has no method {word!r}{choices(word, dir(self))}")
        option_names = keywords(verb)

        signature = signature_of(verb)

        def run(*arguments: object, **named: object) -> ActionResult:
            """Bind Python arguments to the verb's selector, seed and options, and run the verb."""
            try:
                given = dict(signature.bind(*arguments, **named).arguments)
            except TypeError as error:
                # A signature prints the default `...` of an optional parameter as "Ellipsis".
                usage = f"{self._group}.{word}{signature}".replace("Ellipsis", "...")
                raise TypeError(f"{error}; the method is {usage}") from None
            selector = given.pop("selector", signature.parameters["selector"].default)
            seed = given.pop("seed", None)
            options = {option_names[keyword]: _text(value) for keyword, value in given.items()}
            return self._act(verb.name, _text(selector), seed=seed, **options)

        run.__doc__ = f"{verb.help} Keywords: {', '.join([*option_names, 'seed'])}."
        return run


class ConnectingVerbs[Client](Verbs):
    """`cluster.client` has the verbs of its group, and `cluster.client()` connects."""

    def __init__(
        self, group: Group, act: Callable[..., ActionResult], connect: Callable[..., Client]
    ) -> None:
        super().__init__(group, act)
        self._connect = connect

    def __call__(self, *, region: str = "") -> Client:
        """Return a new client of this cluster, which is in `region`. The caller closes it."""
        return self._connect(region=region) if region else self._connect()


def signature_of(verb: Action) -> Signature:
    """Return the signature of a verb's Python method. What the command takes without a flag is positional."""
    # `net partition` takes its second side as an optional second selector.
    positional = ["peer"] if verb.name == "net-partition" else verb.arguments
    selector_default = "all" if verb.word == "heal" else Parameter.empty
    parameters = [Parameter("selector", Parameter.POSITIONAL_OR_KEYWORD, default=selector_default)]
    for keyword, name in keywords(verb).items():
        kind = Parameter.POSITIONAL_OR_KEYWORD if name in positional else Parameter.KEYWORD_ONLY
        # An argument is required. For an option, `...` stands for the verb's own default.
        default = Parameter.empty if name in verb.arguments else ...
        parameters.append(Parameter(keyword, kind, default=default))
    parameters.append(Parameter("seed", Parameter.KEYWORD_ONLY, default=None))
    # `Signature` needs the positional parameters before the keyword-only ones.
    return Signature(sorted(parameters, key=lambda parameter: parameter.kind))


def keywords(verb: Action) -> dict[str, str]:
    """Map each keyword of a verb's Python method to the name of its option, such as "by" to "delay_ms"."""
    from cluster.emulator.faults.options import OPTIONS

    return {
        # A keyword is the flag without its dashes, except that `for` is reserved in Python.
        "seconds" if name == "for_ms" else OPTIONS[name].flag.lstrip("-").lower(): name
        for name in verb.options
    }


def _text(value: object) -> str:
    """Return a Python argument as the text that the command line would get."""
    if isinstance(value, bytes):  # a key of the store, as for `--key`
        return value.decode(errors="surrogateescape")
    if isinstance(value, Collection) and not isinstance(value, str):
        return ",".join(map(str, value))
    return str(value)
