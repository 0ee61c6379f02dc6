# Alert rules for Prometheus: docs/monitoring.md. Each cluster is one job, whose name begins with "vsync".
# Rules about a whole cluster ask only nodes with quorum, as the others know only the past.
groups:
  - name: vsync
    rules:
      - alert: VsyncDaemonDown
        expr: vsync_unreachable == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The daemon at {{ $labels.instance }} gives no status ({{ $labels.reason }})."
          description: >-
            Run vsync check on that host, and read journalctl -u vsyncd. If the reason is denied, let the
            exporter's user reach the socket.

      - alert: VsyncNoQuorum
        expr: vsync_primary == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum and grants no locks."
          description: >-
            Start the absent nodes, or repair the network to them. vsync check names them.

      - alert: VsyncNotGranting
        expr: |
          vsync_ready == 0 and on (job, instance) vsync_primary == 1
          unless on (job, instance) dlm_draining == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} was last in a primary view, but grants no locks."
          description: >-
            The node lacks its lease or the lock table. Run vsync check there, and look for an overloaded member.

      - alert: VsyncFencingUnfinished
        expr: max by (job) (dlm_cluster_unfenced_nodes and on (job, instance) vsync_primary == 1) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Locks of {{ $labels.job }} wait for STONITH of a failed node."
          description: >-
            Repair the agent or its device; dlm fences shows what it said. Only if the node is certainly off, run
            dlm fence-ack NODE.

      - alert: VsyncRecoveryUnfinished
        expr: max by (job) (dlm_deferral_seconds{reason="recovery"} and on (job, instance) vsync_primary == 1) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Locks of {{ $labels.job }} wait for an application to recover from the failure of a node."
          description: >-
            Start the program that recovers the lockspace; dlm failures names it. Once the data are sound, dlm
            recovered SPACE NODE ends the wait.

      - alert: VsyncTableDiverged
        expr: max by (job) (increase(dlm_divergences_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Copies of the lock table of {{ $labels.job }} have differed."
          description: >-
            This is a bug or faulty memory. Check the data that the locks protect, run vsync report on each node,
            and report it.

      - alert: VsyncAllHostsDown
        expr: max by (job) (up{job=~"vsync.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus can scrape no host of {{ $labels.job }}."
          description: >-
            Start the hosts, or repair the network to them. Until then no other alert of this cluster can fire.

      - alert: VsyncExporterDown
        expr: up{job=~"vsync.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: >-
            Start the host or vsync metrics on it. For a Prometheus on another host it needs --listen.

      - alert: VsyncNodeAbsent
        expr: max by (job, peer) (vsync_member and on (job, instance) vsync_primary == 1) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is not in the primary view of {{ $labels.job }}."
          description: >-
            Run vsync check on a member to learn why. If the node is gone for good, run vsync nodes remove.

      - alert: VsyncNodeDroppedOut
        expr: max by (job, peer) (vsync_dropped_out) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} has left {{ $labels.job }} without a goodbye, so it may have lost locks."
          description: >-
            vsync check names the cause. Check that the work of the programs there was finished or repeated.

      - alert: VsyncNodeOnProbation
        expr: max by (job, peer, symptom) (vsync_sick == 1 and on (job, instance, peer) vsync_probation_seconds > 0)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is on probation in {{ $labels.job }} ({{ $labels.symptom }}) and grants no locks."
          description: >-
            vsync check says what to look for on that host. After the repair, wait or run vsync nodes end-probation
            NODE on a member.

      - alert: VsyncLinkDown
        expr: vsync_link_up == 0 and on (job, instance, peer) vsync_member == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} from {{ $labels.instance }} to {{ $labels.peer }} is down."
          description: >-
            Check cable, interface, switch port and firewall of that link before another one fails.

      - alert: VsyncLinkLossy
        expr: vsync_link_loss_ratio > 0.05 and vsync_link_up == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} from {{ $labels.instance }} to {{ $labels.peer }} loses packets."
          description: >-
            Look for errors in ip -s link, and for other traffic that fills that network.

      - alert: VsyncRingUnstable
        expr: max by (job) (increase(vsync_view_changes_total[5m])) > 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The ring of {{ $labels.job }} is formed anew again and again."
          description: >-
            vsync status shows who left and why. Remove pauses and loss, or raise token_ms and lease_ms.

      - alert: VsyncPauses
        expr: increase(vsync_pauses_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The ring's thread at {{ $labels.instance }} has stood still."
          description: >-
            Look on that host for overload, swapping, a CPU quota or a paused virtual machine.

      - alert: VsyncDiskTrouble
        expr: vsync_disk_state{state!~"ok|none"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the state directory at {{ $labels.instance }} is in state {{ $labels.state }}."
          description: >-
            Free space on that disk, repair it, or move state_dir to a less busy one. Each view change writes
            there.

      - alert: VsyncFewDescriptors
        expr: vsync_open_fds / vsync_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The daemon at {{ $labels.instance }} uses over 80 % of its file descriptors."
          description: >-
            Raise LimitNOFILE of vsyncd, or end programs that leak connections (ss -xp).

      - alert: VsyncLocksLost
        expr: increase(dlm_locks_lost_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients at {{ $labels.instance }} have lost locks."
          description: >-
            Check that their work was finished or repeated. dlm history NAME shows how a lock ended.

      - alert: VsyncDeadlocks
        expr: increase(dlm_refusals_total{reason="deadlock"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Requests at {{ $labels.instance }} were refused to end a deadlock."
          description: >-
            Let all programs take their locks in the same order. The refused program's error names the locks.

      - alert: VsyncLeftDraining
        expr: dlm_draining == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is still draining and grants no new locks."
          description: >-
            Restart vsyncd there, or run vsync drain --undo.

      - alert: VsyncCheckFinding
        expr: |
          max by (job, check) (vsync_check_findings{check!~"daemon|quorum|members|pauses|fencing|recovery"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "vsync check has a finding about {{ $labels.check }} in {{ $labels.job }}."
          description: >-
            Run vsync check for cause and remedy. The dashboard shows which nodes have the finding.

      - alert: VsyncLongWait
        expr: max by (job) (dlm_cluster_longest_wait_seconds and on (job, instance) vsync_primary == 1) > 600
        for: 1m
        labels: {severity: info}
        annotations:
          summary: "A request in {{ $labels.job }} has waited long for a lock."
          description: >-
            dlm ls --waiting names the holder. If it is stuck, end it or run dlm break NAME. Candidates of an
            election wait by design; remove this rule if you have them.
