# Alert rules for raftdeck. The label `instance` is the name of the cluster.
# The times are short, because an experiment on a desk takes minutes.
groups:
  - name: raftdeck
    rules:
      - alert: RaftdeckUnreachable
        expr: up{job="raftdeck"} == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.instance }} gives no metrics. Run: raftdeck ls"

      - alert: RaftdeckNoQuorum
        expr: raftdeck_group_healthy_voters < raftdeck_group_quorum_voters
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.instance }} cannot commit writes. Run: raftdeck status"

      - alert: RaftdeckNoProgress
        # All nodes can look healthy while heartbeats arrive and entries do not.
        expr: >-
          max without (node) (raftdeck_raft_last_index) > max without (node) (raftdeck_raft_commit_index)
          and max without (node) (changes(raftdeck_raft_commit_index[30s])) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.instance }} has entries that it does not commit."

      - alert: RaftdeckNoMargin
        # A group of one or two voters never has a margin.
        expr: >-
          raftdeck_group_healthy_voters == raftdeck_group_quorum_voters
          and raftdeck_group_healthy_voters < raftdeck_group_voters
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.instance }} stops if one more node fails."

      - alert: RaftdeckNodeDown
        expr: raftdeck_node_up == 0
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.instance }} is dead, frozen or silent."

      - alert: RaftdeckNodeCannotWork
        expr: max without (group) (raftdeck_node_obstacle) == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.instance }} runs, but cannot work: {{ $labels.reason }}."

      - alert: RaftdeckNodeCutOff
        expr: >-
          max without (group) (
            raftdeck_node_healthy == 0
            and ignoring (node) raftdeck_group_has_leader == 1
            and ignoring (group) raftdeck_node_up == 1
            unless ignoring (reason) raftdeck_node_obstacle
          )
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.instance }} runs, but does not follow the leader."

      - alert: RaftdeckLeadersChangeOften
        expr: max without (node) (increase(raftdeck_raft_leaders_seen_total[5m])) > 4
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} of {{ $labels.instance }} had more than 4 new leaders in 5 minutes."

      - alert: RaftdeckSlowDisk
        # The default election timeout begins at 150 ms.
        expr: histogram_quantile(0.99, rate(raftdeck_wal_sync_duration_seconds_bucket[1m])) > 0.15
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "On {{ $labels.node }} of {{ $labels.instance }}, 1% of the syncs take more than 150 ms."
