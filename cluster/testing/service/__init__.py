"""Runs a user's service beside a cluster: `LocalCluster.service`, and `raftdeck run --explore --until`.

    runner        starts and ends the services of one test
    service       one running service: its crashes, and its last chance to act
    copy          one copy, which is started again whenever it exits
    copy_table    tells the gateways and the supervisor which processes the copies are
    rest          decides whether the copies have had their chance to act
    dead_leases   lets the leases of dead copies expire early
    in_test       the block of `LocalCluster.service`
    interruption  ends the wait of a test whose service does not work, or that hangs

The faults of a service are in `cluster.emulator.supervisor.inject.service_faults`.
"""
