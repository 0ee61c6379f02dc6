# Alert rules for Prometheus: docs/monitoring.md. Each cluster is one job, whose name begins with "vsync".
# Cluster-wide rules use only nodes with quorum, because the other nodes report stale data.
groups:
  - name: vsync
    rules:
      - alert: VsyncDaemonDown
        expr: vsync_unreachable == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The exporter cannot get the status of the daemon at {{ $labels.instance }} ({{ $labels.reason }})."
          description: >-
            Run "vsync check" and "journalctl -u vsyncd" on that host. If the reason is "denied", give the
            exporter's user access to the daemon's socket.

      - alert: VsyncNoQuorum
        expr: vsync_primary == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no quorum and cannot grant locks."
          description: >-
            Run "vsync check" to see which nodes are absent. Start them, or restore the network connection to them.

      - alert: VsyncNotGranting
        expr: |
          vsync_ready == 0 and on (job, instance) vsync_primary == 1
          unless on (job, instance) dlm_draining == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not granting locks, although its latest view has quorum."
          description: >-
            The node has no lease, or has not received the lock table or stored its first copy. Run "vsync check" on
            its host, and look for an overloaded member.

      - alert: VsyncFencingUnfinished
        expr: max by (job) (dlm_cluster_unfenced_nodes and on (job, instance) vsync_primary == 1) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Locks in {{ $labels.job }} are blocked until a failed node is fenced (STONITH)."
          description: >-
            Run "dlm fences" to see the fence agent's output, and fix the agent or its device. Run "dlm fence-ack
            NODE" only if you are certain that the node is powered off.

      - alert: VsyncRecoveryUnfinished
        expr: max by (job) (dlm_deferral_seconds{reason="recovery"} and on (job, instance) vsync_primary == 1) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Locks in {{ $labels.job }} are blocked until an application recovers from a node failure."
          description: >-
            Run "dlm failures" to see which lockspace is affected, and start the program that recovers it. Once the
            data is consistent, run "dlm recovered SPACE NODE" to unblock the locks.

      - alert: VsyncTableDiverged
        expr: max by (job) (increase(dlm_divergences_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "The nodes' copies of the lock table in {{ $labels.job }} have diverged."
          description: >-
            The cause is a bug or faulty memory. Check the data that the locks protect, run "vsync report" on each
            node, and file a bug report.

      - alert: VsyncAllHostsDown
        expr: max by (job) (up{job=~"vsync.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape any host of {{ $labels.job }}."
          description: >-
            Start the hosts, or restore the network connection to them. Until then, alerts that depend on this
            cluster's metrics cannot detect new problems.

      - alert: VsyncExporterDown
        expr: up{job=~"vsync.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: >-
            Make sure that the host is up and that "vsync metrics" is running on it. If Prometheus runs on a
            different host, start the exporter with --listen and an address that Prometheus can reach.

      - alert: VsyncNodeAbsent
        expr: max by (job, peer) (vsync_member and on (job, instance) vsync_primary == 1) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.peer }} is not in the primary view of {{ $labels.job }}."
          description: >-
            Run "vsync check" on a member to find the cause. If the node is permanently gone, run "vsync nodes
            remove NODE".

      - alert: VsyncNodeDroppedOut
        expr: max by (job, peer) (vsync_dropped_out) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} left {{ $labels.job }} unexpectedly, so its clients may have lost locks."
          description: >-
            Run "vsync check" to find the cause. Check that the programs on that host completed their work, or that
            the work was repeated.

      - alert: VsyncNodeOnProbation
        expr: max by (job, peer, symptom) (vsync_sick == 1 and on (job, instance, peer) vsync_probation_seconds > 0)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is on probation in {{ $labels.job }} ({{ $labels.symptom }}) and grants no locks."
          description: >-
            The node is kept out of the ring after repeated failures. Run "vsync check" to see what to look for on
            its host. After you fix the host, wait for the probation to expire, or run "vsync nodes end-probation
            NODE" on a member.

      - alert: VsyncLinkDown
        expr: vsync_link_up == 0 and on (job, instance, peer) vsync_member == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} from {{ $labels.instance }} to {{ $labels.peer }} is down."
          description: >-
            Check the cable, interface, switch port and firewall for this link before another link fails.

      - alert: VsyncLinkLossy
        expr: vsync_link_loss_ratio > 0.05 and vsync_link_up == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Link {{ $labels.link }} from {{ $labels.instance }} to {{ $labels.peer }} is losing packets."
          description: >-
            Look for interface errors with "ip -s link", and for other traffic that saturates the network.

      - alert: VsyncRingUnstable
        expr: max by (job) (increase(vsync_view_changes_total[5m])) > 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The ring of {{ $labels.job }} is unstable: its view keeps changing."
          description: >-
            Run "vsync status" to see which nodes left and why. Fix the cause of any stalls or packet loss, or raise
            token_ms and lease_ms.

      - alert: VsyncPauses
        expr: increase(vsync_pauses_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The thread that runs the ring protocol at {{ $labels.instance }} has stalled."
          description: >-
            Check that host for overload, swapping, a CPU quota or a paused virtual machine.

      - alert: VsyncDiskTrouble
        expr: vsync_disk_state{state!~"ok|none"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk that holds the state directory at {{ $labels.instance }} is unhealthy ({{ $labels.state }})."
          description: >-
            Free up space on the disk, repair it, or move state_dir to a less busy disk. The node writes to this
            directory on every view change.

      - alert: VsyncFewDescriptors
        expr: vsync_open_fds / vsync_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The daemon at {{ $labels.instance }} is using over 80 % of its file descriptor limit."
          description: >-
            Raise LimitNOFILE for the vsyncd service, or stop programs that leak connections. Use "ss -xp" to find
            them.

      - alert: VsyncLocksLost
        expr: increase(dlm_locks_lost_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients at {{ $labels.instance }} have lost locks."
          description: >-
            Check that the clients completed their work, or that the work was repeated. Run "dlm history NAME" to
            see how a lock was lost.

      - alert: VsyncDeadlocks
        expr: increase(dlm_refusals_total{reason="deadlock"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Lock requests at {{ $labels.instance }} were refused to resolve a deadlock."
          description: >-
            Make all programs acquire their locks in the same order. The error that the refused program received
            lists the locks involved.

      - alert: VsyncLeftDraining
        expr: dlm_draining == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is still draining and refuses new lock requests."
          description: >-
            Restart vsyncd on that host, or run "vsync drain --undo" there.

      - alert: VsyncCheckFinding
        expr: |
          max by (job, check) (vsync_check_findings{check!~"daemon|quorum|members|pauses|fencing|recovery"}) > 0
          or max by (job, check) (vsync_check_findings{check="quorum"} and on (job, instance) vsync_primary == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "vsync check reports a problem with {{ $labels.check }} in {{ $labels.job }}."
          description: >-
            Run "vsync check" to see the cause and how to fix it. The dashboard shows which nodes report the
            problem.

      - alert: VsyncLongWait
        expr: max by (job) (dlm_cluster_longest_wait_seconds and on (job, instance) vsync_primary == 1) > 600
        for: 1m
        labels: {severity: info}
        annotations:
          summary: "A request in {{ $labels.job }} has been waiting for a lock for over 10 minutes."
          description: >-
            Run "dlm ls --waiting" to find the name, and "dlm show NAME" for its holder and token. If the holder is
            stuck, kill it or run "dlm break NAME --fence TOKEN".
