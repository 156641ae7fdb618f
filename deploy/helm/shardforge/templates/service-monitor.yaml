{{- if (.Values.serviceMonitor).enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- merge (include "shardforge.labels" . | fromYaml) (.Values.serviceMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  # The rules in alerts.yml expect the job name shardforge.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "shardforge.labels" . | nindent 6 }}
  endpoints:
    # Only the headless Service has this port, so each pod is scraped once, even while it is not ready.
    - port: http
      {{- with .Values.serviceMonitor.interval }}
      interval: {{ . | quote }}
      {{- end }}
{{- end }}
