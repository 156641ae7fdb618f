{{- define "shardforge.labels" -}}
app.kubernetes.io/name: shardforge
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "shardforge.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The first three pods found the cluster together. Later ones join them, so growing restarts nobody. */}}
{{- define "shardforge.join" -}}
{{- range $number := until (int (min 3 .Values.replicas)) -}}
{{ if $number }},{{ end }}{{ $.Release.Name }}-{{ $number }}.{{ include "shardforge.domain" $ }}:5432
{{- end -}}
{{- end }}
