# For `promtool test rules`: each alert of cluster/services/metrics/alerts.yml is silent first, and then fires.
rule_files: [../../../cluster/services/metrics/alerts.yml]
evaluation_interval: 15s
tests:
  - name: three voters lose one node after a minute, and a second one after three
    interval: 1m
    input_series:
      - {series: 'raftdeck_group_voters{instance="deck",group="0"}', values: 3x5}
      - {series: 'raftdeck_group_quorum_voters{instance="deck",group="0"}', values: 2x5}
      - {series: 'raftdeck_group_healthy_voters{instance="deck",group="0"}', values: 3 2 2 1 1}
      - {series: 'raftdeck_node_up{instance="deck",node="n3"}', values: 1 0x4}
      - {series: 'up{job="raftdeck",instance="deck"}', values: 1x4 0 0}
    promql_expr_test:
      - {eval_time: 45s, expr: ALERTS, exp_samples: []}
      - eval_time: 2m30s
        expr: &firing count by (alertname, node) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="RaftdeckNoMargin"}', value: 1}
          - {labels: '{alertname="RaftdeckNodeDown",node="n3"}', value: 1}
      - eval_time: 5m30s
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RaftdeckNoQuorum"}', value: 1}
          - {labels: '{alertname="RaftdeckNodeDown",node="n3"}', value: 1}
          - {labels: '{alertname="RaftdeckUnreachable"}', value: 1}

  - name: entries are committed for two minutes, and then only appended
    interval: 15s
    input_series:
      - {series: 'raftdeck_raft_last_index{group="0",node="n1"}', values: 2+1x16}
      - {series: 'raftdeck_raft_commit_index{group="0",node="n1"}', values: 1+1x8 9x8}
    promql_expr_test:
      - {eval_time: 2m, expr: ALERTS, exp_samples: []}
      - {eval_time: 3m30s, expr: *firing, exp_samples: [{labels: '{alertname="RaftdeckNoProgress"}', value: 1}]}

  - name: of three nodes that are not healthy, only the one without another reason is cut off
    interval: 1m
    input_series:
      - {series: 'raftdeck_group_has_leader{group="0"}', values: 0 1 1}
      - {series: 'raftdeck_node_healthy{node="n1",group="0"}', values: 0x2}
      - {series: 'raftdeck_node_healthy{node="n2",group="0"}', values: 0x2}
      - {series: 'raftdeck_node_healthy{node="n3",group="0"}', values: 0x2}
      - {series: 'raftdeck_node_up{node="n1"}', values: 1x2}
      - {series: 'raftdeck_node_up{node="n2"}', values: 1x2}
      - {series: 'raftdeck_node_up{node="n3"}', values: 0x2}
      - {series: 'raftdeck_node_obstacle{node="n2",group="0",reason="disk full"}', values: 1x2}
    promql_expr_test:
      - {eval_time: 45s, expr: 'ALERTS{alertname="RaftdeckNodeCutOff"}', exp_samples: []}
      - eval_time: 2m
        expr: count by (node) (ALERTS{alertname="RaftdeckNodeCutOff",alertstate="firing"})
        exp_samples: [{labels: '{node="n1"}', value: 1}]

  - name: a healthy cluster of one node has no margin, and that is no alert
    interval: 1m
    input_series:
      - {series: raftdeck_group_voters, values: 1x3}
      - {series: raftdeck_group_quorum_voters, values: 1x3}
      - {series: raftdeck_group_healthy_voters, values: 1x3}
    promql_expr_test:
      - {eval_time: 3m, expr: ALERTS, exp_samples: []}

  - name: after two minutes a disk is full, another one is slow, and leaders change
    interval: 15s
    input_series:
      - {series: 'raftdeck_node_obstacle{instance="deck",node="n1",group="0",reason="disk full"}', values: _x8 1x12}
      - {series: 'raftdeck_raft_leaders_seen_total{node="n1",group="0"}', values: 1x8 2+1x12}
      - {series: 'raftdeck_wal_sync_duration_seconds_bucket{node="n2",le="0.131072"}', values: 0+10x8 80x12}
      - {series: 'raftdeck_wal_sync_duration_seconds_bucket{node="n2",le="0.262144"}', values: 0+10x21}
      - {series: 'raftdeck_wal_sync_duration_seconds_bucket{node="n2",le="+Inf"}', values: 0+10x21}
    promql_expr_test:
      - {eval_time: 1m45s, expr: ALERTS, exp_samples: []}
      - eval_time: 4m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="RaftdeckNodeCannotWork",node="n1"}', value: 1}
          - {labels: '{alertname="RaftdeckLeadersChangeOften"}', value: 1}
          - {labels: '{alertname="RaftdeckSlowDisk",node="n2"}', value: 1}
    alert_rule_test:
      - eval_time: 4m
        alertname: RaftdeckNodeCannotWork
        exp_alerts:
          - exp_labels: {severity: warning, instance: deck, node: n1, reason: disk full}
            exp_annotations: {summary: "n1 of deck runs, but cannot work: disk full."}
