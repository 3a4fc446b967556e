"""Parts of scenarios, from the texts that a file would have."""

from cluster.testing.chaos.scenario.commands import parse_command, parse_fault


def mix_of(weights):
    return {parse_command(line): weight for line, weight in weights.items()}


def fault_parts(line):
    """Return the verb, the selector and the options."""
    fault = parse_fault(line)
    return fault.verb, fault.selector, fault.options


def texts(commands):
    return [str(command) for command in commands]
