"""Adapters run an unchanged program on virtual time. Each one speaks the simulator's protocol in its place."""
