# Tests of the alert rules: `promtool test rules deploy/prometheus/liftlock.rules.test.yaml`
rule_files: [liftlock.rules.yaml]
evaluation_interval: 1m
tests:
- interval: 1m
  input_series:
  - series: 'liftlock_build_info{instance="lift", version="0.1.0"}'
    values: 1+0x60
  - series: 'liftlock_store_writable{instance="lift"}'
    values: 1+0x60
  - series: 'liftlock_rollout_phase{instance="lift", phase="running"}'
    values: 1+0x29 0+0x30
  - series: 'liftlock_rollout_phase{instance="lift", phase="halted"}'
    values: 0+0x29 1+0x30
  - series: 'liftlock_rollout_stuck{instance="lift", reason="drain-blocked"}'
    values: 0+0x4 1+0x24 0+0x30
  - series: 'liftlock_rollout_stuck{instance="lift", reason="node-failed"}'
    values: 0+0x29 1+0x30
  - series: 'liftlock_rollout_waiting{instance="lift", reason="window"}'
    values: 1+0x60
  - series: 'liftlock_agent_disconnected_seconds{instance="lift", node="w1"}'
    values: 0+60x60
  - series: 'liftlock_certificate_expiry_timestamp_seconds{instance="lift", certificate="ca"}'
    values: 600000000+0x60
  - series: 'liftlock_agent_certificate_expiry_timestamp_seconds{instance="w1"}'
    values: 18000+0x60
  - series: 'liftlock_agent_certificate_expiry_timestamp_seconds{instance="w2"}'
    values: 43200+0x60
  alert_rule_test:
  - {eval_time: 10m, alertname: LiftlockStuck}
  - eval_time: 16m
    alertname: LiftlockStuck
    exp_alerts:
    - exp_labels: {severity: critical, component: liftlock, instance: lift, reason: drain-blocked}
      exp_annotations:
        summary: "The upgrade makes no progress: drain-blocked"
        description: >-
          Run `liftlock status` on the coordinator lift. The first line says what is stuck, since
          when, and which command helps.
  - {eval_time: 20m, alertname: LiftlockHalted}
  - eval_time: 40m
    alertname: LiftlockHalted
    exp_alerts:
    - exp_labels: {severity: critical, component: liftlock, instance: lift, phase: halted}
      exp_annotations:
        summary: The upgrade has halted and waits for an operator
        description: >-
          Run `liftlock status` on the coordinator lift. The first line says what failed and which
          command helps.
  - {eval_time: 55m, alertname: LiftlockStuck}
  - {eval_time: 59m, alertname: LiftlockWaiting}
  - {eval_time: 10m, alertname: LiftlockAgentAway}
  - eval_time: 20m
    alertname: LiftlockAgentAway
    exp_alerts:
    - exp_labels: {severity: warning, component: liftlock, instance: lift, node: w1}
      exp_annotations:
        summary: The agent on w1 is not connected
        description: >-
          The agent on w1 has been disconnected for 20m 0s. Without it no upgrade can start.
          `systemctl status liftlock-agent` on that node shows why.
  - eval_time: 1m
    alertname: LiftlockCertificateExpires
    exp_alerts:
    - exp_labels: {severity: warning, component: liftlock, instance: w1}
      exp_annotations:
        summary: A certificate of Liftlock on w1 expires soon
        description: >-
          It expires in 4h 59m 0s. The coordinator renews its certificates when it starts: run
          `systemctl restart liftlock`. An agent renews its certificate while it is connected:
          `journalctl -u liftlock-agent` on its node shows why it did not.
  - {eval_time: 30m, alertname: LiftlockMetricsMissing}
- interval: 1m
  input_series: []
  alert_rule_test:
  - {eval_time: 5m, alertname: LiftlockMetricsMissing}
  - eval_time: 15m
    alertname: LiftlockMetricsMissing
    exp_alerts:
    - exp_labels: {severity: warning, component: liftlock}
      exp_annotations:
        summary: Prometheus gets no metrics from the coordinator
        description: >-
          `systemctl status liftlock` on the coordinator's machine shows whether it runs.
          `metrics-listen` in /etc/liftlock/coordinator.toml must be an address that Prometheus
          reaches.
- interval: 1m
  input_series:
  - {series: 'liftlock_leader{instance="a"}', values: 1+0x9 stale}
  - {series: 'liftlock_leader{instance="b"}', values: 0+0x9 1+0x29 0+0x20}
  - {series: 'liftlock_coordinators{instance="b"}', values: 2+0x9 1+0x29 0+0x20}
  - {series: 'liftlock_coordinators{instance="single"}', values: 1+0x60}
  alert_rule_test:
  - {eval_time: 8m, alertname: LiftlockNoLeader}
  - eval_time: 30m
    alertname: LiftlockNoStandby
    exp_alerts:
    - exp_labels: {severity: warning, component: liftlock, instance: b}
      exp_annotations:
        summary: No coordinator stands by any more
        description: "`systemctl status liftlock` on the other coordinators' machines says why."
  - eval_time: 45m
    alertname: LiftlockNoLeader
    exp_alerts:
    - exp_labels: {severity: critical, component: liftlock}
      exp_annotations:
        summary: No coordinator leads, so no node is upgraded
        description: >-
          `systemctl status liftlock` on a coordinator's machine says why. Often the coordinators'
          etcd has no quorum.

- interval: 4m
  input_series:
  - {series: 'liftlock_node_certificate_expiry_timestamp_seconds{node="cp1"}', values: 3000000+0x2600}
  - {series: 'liftlock_node_reboot_required{node="w1"}', values: 1+0x2600}
  - {series: 'liftlock_node_reboot_required{node="w2"}', values: 1+0x1000 0+0x1600}
  - {series: 'liftlock_patch_release_available{version="v1.36.3"}', values: 1+0x2600}
  alert_rule_test:
  - {eval_time: 12h, alertname: LiftlockClusterCertificateExpires}
  - eval_time: 170h
    alertname: LiftlockClusterCertificateExpires
    exp_alerts:
    - exp_labels: {severity: warning, component: liftlock, node: cp1}
      exp_annotations:
        summary: "A certificate of Kubernetes on cp1 expires within 30 days"
        description: "`liftlock maintain --renew-certificates` renews all but those of the CAs."
  - {eval_time: 12h, alertname: LiftlockRebootPending}
  - eval_time: 170h
    alertname: LiftlockRebootPending
    exp_alerts:
    - exp_labels: {severity: warning, component: liftlock, node: w1}
      exp_annotations:
        summary: "w1 has needed a reboot for a week"
        description: "`liftlock maintain --reboot if-needed` reboots such nodes in turn."
  - {eval_time: 12h, alertname: LiftlockPatchAvailable}
  - eval_time: 170h
    alertname: LiftlockPatchAvailable
    exp_alerts:
    - exp_labels: {severity: info, component: liftlock, version: v1.36.3}
      exp_annotations:
        summary: "Kubernetes v1.36.3 is available"
        description: "`liftlock plan v1.36.3` shows the upgrade."
