"""Runs a seed of the simulator with its trace."""

from cluster.testing.sim.campaigns.campaign import DEFAULT_PROFILE, assemble, plan_of, traced
from cluster.testing.sim.world.world import World


def trace_of(seed, *, profile=DEFAULT_PROFILE):
    return traced(World(plan_of(seed, profile, ()), assemble, tracing=True))
