# Alerts for Prometheus. They need one job for each cluster, whose name begins with `chinwag`, and whose targets are
# all members, and any read replicas and gateways. The page "Monitoring" of the book has such a scrape config.
#
# The delays let a restart pass. The names in quotation marks are headings in the book.
groups:
  - name: chinwag
    rules:
      # A machine that has never joined is down too, because it opens its port only when it has reached a member.
      - alert: ChinwagDown
        expr: up{job=~"chinwag.*"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: >-
            Prometheus cannot scrape {{ $labels.instance }}. Read `journalctl -u chinwag` there, and start it.
            If it runs, check `http_listen` and the firewall. If you have removed it, delete it from the scrape config.

      - alert: ChinwagNotReady
        expr: chinwag_replica_state{state=~"full|diverged|read_only"} == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.instance }} is not ready, because
            {{ if eq $labels.state "full" }}its disk is full. Enlarge the disk, or delete keys.
            {{- else if eq $labels.state "diverged" }}its value differs from the majority's. See "Repair of a wrong value".
            {{- else }}it is leaving, or reaches fewer members than `ack_replicas`. Start or reconnect the other members.
            {{- end }}

      - alert: ChinwagReloadFailed
        expr: chinwag_reload_failed == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.instance }} cannot use its
            {{ if eq $labels.file "tokens" }}token file, and so refuses all clients of its HTTP API.
            {{- else if eq $labels.file "key_ring" }}new key ring, and so keeps the old keys.
            {{- else }}new certificate, and so keeps the old one.
            {{- end }} Repair the file as its log says, and send SIGHUP.

      # `ChinwagDiskSlow` covers the state `slow`. All other states end by themselves. One alert covers them, so that a
      # change between them does not reset the delay.
      - alert: ChinwagRecoverySlow
        expr: >-
          chinwag_members
          unless ignoring (state) chinwag_replica_state{state=~"ready|slow|full|diverged|read_only"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} is not ready, because it still waits for a snapshot or for updates that it has missed.
            Read its log, and check its network and its free disk space. Restart no other member meanwhile.

      # The space left falls up to twice as fast as the data grow. So this fires at the latest when the data can grow by
      # another quarter. The constant is for the journal, and the average evens out checkpoints and compactions.
      - alert: ChinwagDiskSpaceLow
        expr: avg_over_time(chinwag_disk_space_left_bytes[5m]) < chinwag_engine_bytes / 2 + 128 * 2^20
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} is running out of disk space, and refuses updates well before `df` shows 100 %.
            Enlarge the disk, or delete keys. If a member is absent, start it, because the others keep its updates.

      # The delay is longer than the range, so that one slow sync of an idle replica raises no alert. A member can be
      # in the state `slow` with a lower average, if only some of its syncs are slow.
      - alert: ChinwagDiskSlow
        expr: >-
          rate(chinwag_fsync_seconds_sum[5m]) / rate(chinwag_fsync_seconds_count[5m]) > 0.2
          or (
            rate(chinwag_fsync_seconds_sum[5m]) / rate(chinwag_fsync_seconds_count[5m])
            and ignoring (state) chinwag_replica_state{state="slow"} == 1
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            The average sync takes {{ $value | humanizeDuration }} at {{ $labels.instance }}, and delays all its requests.
            If its peers are much faster, it is not ready, and holds up rolling updates.
            Check the load and the I/O limits of the volume, or move the replica to a faster one.

      - alert: ChinwagDiskHangs
        expr: chinwag_disk_wait_seconds > 5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.instance }} answers no requests, because it has been waiting for its disk for
            {{ $value | humanizeDuration }}. Check the volume and the kernel's log.

      # A read replica reports a silent peer only if no member answers.
      - alert: ChinwagPeerSilent
        expr: chinwag_peer_silent_seconds > 120
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.peer }} has not answered {{ $labels.instance }} for {{ $value | humanizeDuration }}.
            Start it, or open the UDP ports between them. If it is gone for good, see "Lost member".

      # The peer lacks more updates than have arrived in two minutes, so it is at least that far behind, whatever the
      # load. A lag that clearly shrinks is a catch-up. Only ready and slow members count, because the others do not
      # know what their peers hold. A read replica exports no `chinwag_peer_value_differs`.
      - alert: ChinwagReplicationLags
        expr: >-
          chinwag_replication_lag_updates > 0.9 * chinwag_replication_lag_updates offset 5m
          and chinwag_replication_lag_updates > ignoring (peer) group_left
            sum without (origin) (chinwag_updates_held) - sum without (origin) (chinwag_updates_held offset 2m)
          and chinwag_peer_silent_seconds == 0
          and chinwag_peer_value_differs
          and ignoring (peer, state) chinwag_replica_state{state=~"ready|slow"} == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            Replication between {{ $labels.instance }} and {{ $labels.peer }} is minutes behind, and is not catching up.
            Check their disks, and the bandwidth between them. `chinwag status` shows the link.

      # Clients give up after 10 s by default. The delay is longer than a replica keeps a single query. A replica that
      # is catching up is expected to block queries.
      - alert: ChinwagQueriesBlocked
        expr: >-
          chinwag_query_held_back_oldest_seconds > 10
          and ignoring (state) chinwag_replica_state{state=~"ready|slow"} == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: >-
            Queries time out at {{ $labels.instance }}, because it lacks updates that their sessions have seen.
            Run `chinwag doctor`, and start or reconnect the member that has these updates.

      # The first reasons are left out because a restart or a silent peer causes them, and the last two because the
      # client gets an error.
      - alert: ChinwagMessagesDropped
        expr: >-
          increase(chinwag_dropped_total{
            reason!~"recovering|unconfirmed_peer|unknown_address|no_connection|handshake_failed|send_failed",
            reason!~"refused_request|disk_full"
          }[5m]) > 5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} keeps dropping messages, with the reason `{{ $labels.reason }}`. Look for a sender
            with a wrong key, version or address, or with too many requests. `--log debug` shows refused connections.

      - alert: ChinwagValuesDiffer
        expr: chinwag_peer_value_differs == 1
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.instance }} and {{ $labels.peer }} have applied the same updates, but have different values.
            Run `chinwag doctor`, and see "Repair of a wrong value".

      # The limit is three times the default of `audit_interval_s`. After a peer has returned, the next audit can be a
      # whole interval away.
      - alert: ChinwagValuesNotCompared
        expr: >-
          chinwag_peer_uncompared_seconds > 3 * 3600
          unless max_over_time(chinwag_peer_silent_seconds[2h]) > 120
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            No audit has compared {{ $labels.instance }} with {{ $labels.peer }} for {{ $value | humanizeDuration }}.
            Check `audit_interval_s`, and run `chinwag doctor`, which says why it cannot compare them.

      # The targets that act as members. A read replica has peers too, but takes no part in audits.
      - record: job:chinwag_members:count
        expr: >-
          count by (job) (
            chinwag_members > 0
            unless ignoring (peer) (chinwag_peer_silent_seconds unless chinwag_peer_value_differs)
          )

      - alert: ChinwagTargetNotMember
        expr: chinwag_members > 0 and chinwag_members < on (job) group_left job:chinwag_members:count
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: >-
            The cluster of {{ $labels.instance }} has {{ $value }} members, but more targets of the job {{ $labels.job }}
            act as members. Run `chinwag doctor`, and stop the one that was removed or has created a second cluster.
            If you want two clusters, give each its own job.

      # A target that is down may be the missing member.
      - alert: ChinwagMemberNotScraped
        expr: >-
          (max by (job) (chinwag_members) > job:chinwag_members:count unless on (job) up == 0)
          or absent(up{job=~"chinwag.*"})
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ if $labels.job }}The job {{ $labels.job }} lacks a member.{{ else }}No job's name begins with `chinwag`.{{ end }}
            Add each machine that `chinwag members` lists to the scrape config.
