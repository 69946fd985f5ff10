# Alert rules for Liftlock. Add this file to `rule_files` in prometheus.yml.
# docs/guides/monitoring.md explains the metrics, and how Prometheus finds the coordinator and the
# agents. Alerts with the label component="liftlock" never delay an upgrade.
groups:
- name: liftlock
  rules:
  - alert: LiftlockHalted
    expr: liftlock_rollout_phase{phase="halted"} == 1
    labels: {severity: critical, component: liftlock}
    annotations:
      summary: The upgrade has halted and waits for an operator
      description: >-
        Run `liftlock status` on the coordinator {{ $labels.instance }}. The first line says what
        failed and which command helps.

  - alert: LiftlockStuck
    expr: liftlock_rollout_stuck{reason!~"halted|node-failed"} == 1
    for: 10m
    labels: {severity: critical, component: liftlock}
    annotations:
      summary: "The upgrade makes no progress: {{ $labels.reason }}"
      description: >-
        Run `liftlock status` on the coordinator {{ $labels.instance }}. The first line says what is
        stuck, since when, and which command helps.

  - alert: LiftlockWaiting
    expr: liftlock_rollout_waiting{reason!~"window|soak|paused"} == 1
    for: 1h
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: "The upgrade has waited for an hour: {{ $labels.reason }}"
      description: >-
        `liftlock status` on the coordinator {{ $labels.instance }} says what the upgrade waits for.

  - alert: LiftlockAgentAway
    expr: liftlock_agent_disconnected_seconds > 900
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: "The agent on {{ $labels.node }} is not connected"
      description: >-
        The agent on {{ $labels.node }} has been disconnected for {{ $value | humanizeDuration }}.
        Without it no upgrade can start. `systemctl status liftlock-agent` on that node shows why.

  - alert: LiftlockCertificateExpires
    expr: >-
      (liftlock_certificate_expiry_timestamp_seconds - time() < 30 * 86400)
      or (liftlock_agent_certificate_expiry_timestamp_seconds - time() < 6 * 3600)
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: "A certificate of Liftlock on {{ $labels.instance }} expires soon"
      description: >-
        It expires in {{ $value | humanizeDuration }}. The coordinator renews its certificates when
        it starts: run `systemctl restart liftlock`. An agent renews its certificate while it is
        connected: `journalctl -u liftlock-agent` on its node shows why it did not.

  - alert: LiftlockCannotStore
    expr: liftlock_store_writable == 0
    labels: {severity: critical, component: liftlock}
    annotations:
      summary: The coordinator can no longer store changes, so no further node is upgraded
      description: >-
        `liftlock status` on the coordinator {{ $labels.instance }} says why. Often the disk is
        full.

  - alert: LiftlockNoLeader
    expr: max without (instance) (liftlock_leader) == 0
    for: 2m
    labels: {severity: critical, component: liftlock}
    annotations:
      summary: No coordinator leads, so no node is upgraded
      description: >-
        `systemctl status liftlock` on a coordinator's machine says why. Often the coordinators'
        etcd has no quorum.

  - alert: LiftlockNoStandby
    expr: liftlock_coordinators == 1 and max_over_time(liftlock_coordinators[7d]) > 1
    for: 15m
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: No coordinator stands by any more
      description: "`systemctl status liftlock` on the other coordinators' machines says why."

  - alert: LiftlockNotificationsFail
    expr: liftlock_notifications_waiting > 0
    for: 30m
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: "Notifications do not reach {{ $labels.destination }}"
      description: >-
        `liftlock notify` on the coordinator {{ $labels.instance }} says why.

  - alert: LiftlockMetricsMissing
    expr: absent(liftlock_build_info)
    for: 10m
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: Prometheus gets no metrics from the coordinator
      description: >-
        `systemctl status liftlock` on the coordinator's machine shows whether it runs.
        `metrics-listen` in /etc/liftlock/coordinator.toml must be an address that Prometheus
        reaches.

  - alert: LiftlockClusterCertificateExpires
    expr: liftlock_node_certificate_expiry_timestamp_seconds - time() < 30 * 24 * 3600
    for: 15m
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: "A certificate of Kubernetes on {{ $labels.node }} expires within 30 days"
      description: "`liftlock maintain --renew-certificates` renews all but those of the CAs."

  - alert: LiftlockRebootPending
    expr: liftlock_node_reboot_required == 1
    for: 7d
    labels: {severity: warning, component: liftlock}
    annotations:
      summary: "{{ $labels.node }} has needed a reboot for a week"
      description: "`liftlock maintain --reboot if-needed` reboots such nodes in turn."

  - alert: LiftlockPatchAvailable
    expr: liftlock_patch_release_available == 1
    for: 1d
    labels: {severity: info, component: liftlock}
    annotations:
      summary: "Kubernetes {{ $labels.version }} is available"
      description: "`liftlock plan {{ $labels.version }}` shows the upgrade."
