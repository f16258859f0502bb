# Prometheus alert rules for Kairos. Every agent reports on the whole network, so most rules combine all agents of a job.
# Scrape each network with its own job, whose name starts with "kairos".
groups:
  - name: kairos-machines
    rules:
      # At least half of the agents must agree, so that the smaller side of a split network cannot blame the larger one.
      - alert: KairosMachineDown
        expr: |
          count by (job, machine) (kairos_machine_state{state="silent"})
            >= count by (job, machine) (kairos_machine_state{state!="unknown"}) / 2
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.machine }} does not answer."
          description: Check the machine's power and network. Run `kairos doctor` on another machine for advice.

      - alert: KairosMachineIsolated
        expr: count by (job, instance) (kairos_machine_state{state="unknown"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no other machine."
          description: Either this machine has lost its network, or all other machines are down.

      - alert: KairosMachineFailed
        expr: count by (job, machine) (kairos_machine_state{state="failed"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Kubernetes has failed on {{ $labels.machine }}."
          description: Run `kairos doctor` on that machine.

      # "failed" is included, so that a machine that alternates between starting and failing raises an alert too.
      - alert: KairosMachineNotReady
        expr: count by (job, machine) (kairos_machine_state{state=~"waiting|starting|no-master|failed"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Kubernetes is not ready on {{ $labels.machine }}."
          description: Run `kairos status` to see what the machine is waiting for.

  - name: kairos-scraping
    rules:
      - alert: KairosNoAgentScraped
        expr: max by (job) (up{job=~"kairos.*"}) == 0 or absent(up{job=~"kairos.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any Kairos agent.
          description: The other Kairos alerts cannot fire. Check the machines, the network and the bearer token.

      # KairosMachineDown already reports a machine that does not answer.
      - alert: KairosAgentNotScraped
        expr: |
          (up{job=~"kairos.*"} == 0 and on (job) up == 1)
            unless on (job, instance)
          label_replace(
            count by (job, machine) (kairos_machine_state{state=~"silent|removed"}), "instance", "$1", "machine", "(.*)"
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: If the machine was removed or has a new address, update the targets with `kairos metrics config`.

  - name: kairos-maintenance
    rules:
      - alert: KairosBackupTooOld
        expr: min by (job) (kairos_backup_age_seconds) > 2 * max by (job) (kairos_backup_interval_seconds)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The newest backup of the cluster is {{ $value | humanizeDuration }} old."
          description: Run `kairos doctor` to see why backups fail, then `kairos backup create`.

      - alert: KairosBackupMissing
        expr: max by (job) (kairos_backup_copies) unless on (job) kairos_backup_age_seconds
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster has no backup.
          description: Run `kairos doctor` to see why backups fail, then `kairos backup create`.

      - alert: KairosVolumeBackupProblem
        expr: max by (job, claim, reason) (kairos_volume_problem)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Check the backups: {{ $labels.reason }}."
          description: Run `kairos volume list` for the details and the fix.

      - alert: KairosOutsideCopyProblem
        expr: max by (job) (kairos_backup_offsite_problems) > 0 or max by (job) (kairos_volume_offsite_problems) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The copy outside the cluster is late or damaged.
          description: Run `kairos doctor` for the details and the fix.

      - alert: KairosCertificateExpiring
        expr: kairos_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A Kubernetes certificate of {{ $labels.instance }} has less than 30 days left."
          description: Run `kairos doctor` on that machine to see why the certificate was not renewed.

      - alert: KairosCAExpiring
        expr: min by (job) (kairos_ca_expiry_timestamp_seconds) - time() < 90 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A CA certificate of the cluster has less than 90 days left.
          description: Kairos does not renew CA certificates. Back up the cluster, then replace them.

      - alert: KairosEtcdAlmostFull
        expr: max by (job) (kairos_etcd_size_bytes / kairos_etcd_quota_bytes) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "etcd uses {{ $value | humanizePercentage }} of its quota."
          description: At the quota, Kubernetes refuses every change. Run `kairos cluster defragment`.

      - alert: KairosEtcdFull
        expr: max by (job) (kairos_etcd_full) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: etcd is full, so Kubernetes refuses every change.
          description: Run `kairos cluster defragment`.

      - alert: KairosRolloutHalted
        expr: max by (job) (kairos_rollouts_halted) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A rollout has halted.
          description: Run `kairos rollout status`. Fix the cause and resume the rollout, or abort the rollout.
