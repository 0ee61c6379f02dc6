# For promtool test rules. A series has a value each minute. Each check lists all alerts that fire at that time.
rule_files: [../../configs/monitoring/alerts.yml]
evaluation_interval: 1m
tests:
  - name: a restart is quiet, a daemon that stays away is not
    interval: 1m
    input_series:
      - {series: 'vsync_unreachable{job="vsync", instance="a", reason="not_running"}', values: 0 1 0 1 1 0}
    promql_expr_test:
      - {eval_time: 1m, expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', exp_samples: []}
      - {eval_time: 4m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncDaemonDown"}', value: 1}]}
      - {eval_time: 5m, expr: *firing, exp_samples: []}

  - name: without quorum the node's opinion of the cluster does not count
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 0x20}
      - {series: 'vsync_ready{job="vsync", instance="a"}', values: 0x20}
      - {series: 'vsync_member{job="vsync", instance="a", peer="b"}', values: 0x20}
      - {series: 'dlm_cluster_unfenced_nodes{job="vsync", instance="a"}', values: 1x20}
      - {series: 'dlm_cluster_longest_wait_seconds{job="vsync", instance="a"}', values: 900x20}
      - {series: 'vsync_check_findings{job="vsync", instance="a", check="quorum"}', values: 1x20}
    promql_expr_test:
      - {eval_time: 0m, expr: *firing, exp_samples: []}
      - {eval_time: 20m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncNoQuorum"}', value: 1}]}

  - name: no lease
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 1x60}
      - {series: 'vsync_ready{job="vsync", instance="a"}', values: 0x5}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncNotGranting"}', value: 1}]}

  - name: a drain wakes nobody
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 1x60}
      - {series: 'vsync_ready{job="vsync", instance="a"}', values: 0x40}
      - {series: 'dlm_draining{job="vsync", instance="a"}', values: 1x40}
    promql_expr_test:
      - {eval_time: 29m, expr: *firing, exp_samples: []}
      - {eval_time: 30m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncLeftDraining"}', value: 1}]}

  - name: fencing is one alert for all nodes
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 1x60}
      - {series: 'vsync_primary{job="vsync", instance="b"}', values: 1x9}
      - {series: 'dlm_cluster_unfenced_nodes{job="vsync", instance="a"}', values: 1 1 1 0}
      - {series: 'dlm_cluster_unfenced_nodes{job="vsync", instance="b"}', values: 1 1 1 0}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncFencingUnfinished"}', value: 1}]}
      - {eval_time: 3m, expr: *firing, exp_samples: []}

  - name: recovery
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 1x60}
      - {series: 'dlm_deferral_seconds{job="vsync", instance="a", reason="recovery"}', values: 1+60x9}
    promql_expr_test:
      - {eval_time: 4m, expr: *firing, exp_samples: []}
      - {eval_time: 5m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncRecoveryUnfinished"}', value: 1}]}

  - name: copies differ
    interval: 1m
    input_series:
      - {series: 'dlm_divergences_total{job="vsync", instance="a"}', values: 0 0 1x70}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncTableDiverged"}', value: 1}]}
      - {eval_time: 65m, expr: *firing, exp_samples: []}

  - name: only our exporters
    interval: 1m
    input_series:
      - {series: 'up{job="vsync", instance="a"}', values: 0x5}
      - {series: 'up{job="vsync", instance="b"}', values: 1 1 1 0 0 0}
      - {series: 'up{job="other", instance="a"}', values: 0x5}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncExporterDown"}', value: 1}]}
      - eval_time: 4m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="VsyncAllHostsDown"}', value: 1}
          - {labels: '{alertname="VsyncExporterDown"}', value: 1}

  - name: links to an absent node are no news
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 1x60}
      - {series: 'vsync_member{job="vsync", instance="a", peer="b"}', values: 0x20}
      - {series: 'vsync_link_up{job="vsync", instance="a", peer="b", link="0"}', values: 0x20}
      - {series: 'vsync_link_loss_ratio{job="vsync", instance="a", peer="b", link="0"}', values: 1x20}
    promql_expr_test:
      - {eval_time: 4m, expr: *firing, exp_samples: []}
      - {eval_time: 20m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncNodeAbsent"}', value: 1}]}

  - name: a daemon that crashes and is back before the next scrape
    interval: 1m
    input_series:
      - {series: 'vsync_dropped_out{job="vsync", instance="a", peer="b"}', values: 0 1x4 0}
    promql_expr_test:
      - {eval_time: 0m, expr: *firing, exp_samples: []}
      - {eval_time: 1m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncNodeDroppedOut"}', value: 1}]}

  - name: a probation is one alert for all nodes, and a node that is kept out for a moment is none
    interval: 1m
    input_series:
      - {series: 'vsync_sick{job="vsync", instance="a", peer="c", symptom="slow"}', values: 1 1 0}
      - {series: 'vsync_sick{job="vsync", instance="a", peer="c", symptom="deaf"}', values: 0 0 0}
      - {series: 'vsync_sick{job="vsync", instance="b", peer="c", symptom="slow"}', values: 1 1 0}
      - {series: 'vsync_probation_seconds{job="vsync", instance="a", peer="c"}', values: 0 30 0}
      - {series: 'vsync_probation_seconds{job="vsync", instance="b", peer="c"}', values: 0 30 0}
    promql_expr_test:
      - {eval_time: 0m, expr: *firing, exp_samples: []}
      - {eval_time: 1m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncNodeOnProbation"}', value: 1}]}
      - {eval_time: 2m, expr: *firing, exp_samples: []}

  - name: a link to a member
    interval: 1m
    input_series:
      - {series: 'vsync_member{job="vsync", instance="a", peer="b"}', values: 1x5}
      - {series: 'vsync_link_up{job="vsync", instance="a", peer="b", link="0"}', values: 0x5}
      - {series: 'vsync_link_up{job="vsync", instance="a", peer="b", link="1"}', values: 1x5}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncLinkDown"}', value: 1}]}

  - name: loss
    interval: 1m
    input_series:
      - {series: 'vsync_link_up{job="vsync", instance="a", peer="b", link="0"}', values: 1x20}
      - {series: 'vsync_link_loss_ratio{job="vsync", instance="a", peer="b", link="0"}', values: 0.1x20}
    promql_expr_test:
      - {eval_time: 9m, expr: *firing, exp_samples: []}
      - {eval_time: 10m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncLinkLossy"}', value: 1}]}

  - name: a rolling restart of five nodes is quiet
    interval: 1m
    input_series:
      - {series: 'vsync_view_changes_total{job="vsync", instance="a"}', values: 1+2x5 11x30}
    promql_expr_test:
      - {eval_time: 6m, expr: *firing, exp_samples: []}
      - {eval_time: 18m, expr: *firing, exp_samples: []}

  - name: a ring that breaks each minute
    interval: 1m
    input_series:
      - {series: 'vsync_view_changes_total{job="vsync", instance="a"}', values: 1+2x30}
    promql_expr_test:
      - {eval_time: 18m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncRingUnstable"}', value: 1}]}

  - name: a counter that begins anew is no pause
    interval: 1m
    input_series:
      - {series: 'vsync_pauses_total{job="vsync", instance="a"}', values: 3 3 0 0 1x20}
    promql_expr_test:
      - {eval_time: 3m, expr: *firing, exp_samples: []}
      - {eval_time: 4m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncPauses"}', value: 1}]}
      - {eval_time: 21m, expr: *firing, exp_samples: []}

  - name: disk
    interval: 1m
    input_series:
      - {series: 'vsync_disk_state{job="vsync", instance="a", state="ok"}', values: 1 1 0 0}
      - {series: 'vsync_disk_state{job="vsync", instance="a", state="full"}', values: 0 0 1 1}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 3m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncDiskTrouble"}', value: 1}]}

  - name: descriptors
    interval: 1m
    input_series:
      - {series: 'vsync_open_fds{job="vsync", instance="a"}', values: 700x9 900x9}
      - {series: 'vsync_max_fds{job="vsync", instance="a"}', values: 1000x20}
    promql_expr_test:
      - {eval_time: 9m, expr: *firing, exp_samples: []}
      - {eval_time: 15m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncFewDescriptors"}', value: 1}]}

  - name: lost locks
    interval: 1m
    input_series:
      - {series: 'dlm_locks_lost_total{job="vsync", instance="a"}', values: 0 0 2}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncLocksLost"}', value: 1}]}

  - name: a timeout is no deadlock
    interval: 1m
    input_series:
      - {series: 'dlm_refusals_total{job="vsync", instance="a", reason="timeout"}', values: 0+5x3}
      - {series: 'dlm_refusals_total{job="vsync", instance="a", reason="deadlock"}', values: 0 0 1}
    promql_expr_test:
      - {eval_time: 1m, expr: *firing, exp_samples: []}
      - {eval_time: 2m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncDeadlocks"}', value: 1}]}

  - name: other findings
    interval: 1m
    input_series:
      - {series: 'vsync_check_findings{job="vsync", instance="a", check="configuration"}', values: 1x20}
    promql_expr_test:
      - {eval_time: 9m, expr: *firing, exp_samples: []}
      - {eval_time: 10m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncCheckFinding"}', value: 1}]}

  - name: a quorum that one failure would take
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 1x20}
      - {series: 'vsync_check_findings{job="vsync", instance="a", check="quorum"}', values: 1x20}
    promql_expr_test:
      - {eval_time: 9m, expr: *firing, exp_samples: []}
      - {eval_time: 10m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncCheckFinding"}', value: 1}]}

  - name: a long wait
    interval: 1m
    input_series:
      - {series: 'vsync_primary{job="vsync", instance="a"}', values: 1x60}
      - {series: 'dlm_cluster_longest_wait_seconds{job="vsync", instance="a"}', values: 0+60x20}
    promql_expr_test:
      - {eval_time: 10m, expr: *firing, exp_samples: []}
      - {eval_time: 12m, expr: *firing, exp_samples: [{labels: '{alertname="VsyncLongWait"}', value: 1}]}
