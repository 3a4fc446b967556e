"""Runs a seed of the simulator with its trace."""

from cluster.testing.sim.campaigns.campaign import traced
from cluster.testing.sim.world.plan import DEFAULT_PROFILE, draw_plan
from cluster.testing.sim.world.world import World


def trace_of(seed, *, profile=DEFAULT_PROFILE):
    return traced(World(draw_plan(seed, profile), tracing=True))
