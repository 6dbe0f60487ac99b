# Examples of alerts for Prometheus. They expect the job's name to be "appswitch".
groups:
  - name: appswitch
    rules:
      - alert: AppSwitchDown
        expr: up{job="appswitch"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The switch on {{ $labels.instance }} does not answer. See `appswitch status`."
      - alert: AppSwitchNotReady
        expr: appswitch_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A process of the switch on {{ $labels.instance }} fails, or its run directory is full. See `appswitch status`."
      - alert: AppSwitchDisk
        expr: appswitch_problems{kind="state-disk"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot save changes of its cluster. See `appswitch status`."
      - alert: AppSwitchWarning
        expr: max(appswitch_warnings) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The cluster needs attention, for example because it has no admin. See `appswitch status`."
      - alert: AppSwitchRestarts
        expr: increase(appswitch_restarts_total[15m]) > 2 or increase(appswitch_faults_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The switch on {{ $labels.instance }} has errors. See `appswitch logs`."
      - alert: AppSwitchHostFailed
        expr: max(appswitch_cluster_members{state="failed"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A host of the cluster has failed. See `appswitch members`."
      - alert: AppSwitchTunnelDown
        expr: appswitch_cluster_tunnels{state="down"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No data passes a tunnel of {{ $labels.instance }}. See `appswitch doctor`."
      - alert: AppSwitchTlsPortBlocked
        expr: appswitch_cluster_tunnel_faults{reason="tcp-port"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot send the list of members to a host. See `appswitch doctor`."
      - alert: AppSwitchServiceUnhealthy
        expr: >
          sum by (service) (appswitch_service_instances{state=~"unhealthy|stalled"})
          unless sum by (service) (appswitch_service_instances{state=~"up|slow"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service }} has no healthy instance. See `appswitch services`."
      - alert: AppSwitchRefusals
        expr: rate(appswitch_refusals_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections ({{ $labels.reason }}). See `appswitch top`."
      - alert: AppSwitchForgedHeaders
        expr: increase(appswitch_header_rejections_total{reason=~"forged|replayed"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Somebody without the cluster's key calls {{ $labels.instance }}. See `appswitch key list`."
      - alert: AppSwitchKeyWorn
        expr: max(appswitch_key_wear_ratio) > 0.75
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The cluster's key was not replaced in time. See `appswitch key --help`."
      - alert: AppSwitchPolicy
        expr: appswitch_policy_conflicts > 0 or appswitch_policy_error > 0 or appswitch_policy_synced == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The policy on {{ $labels.instance }} is overruled, unsaved or not synced. See `appswitch status`."
