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

{{/*
The processes of each pod, from the `values` and from the StatefulSet that is `installed`, if there is one.
An upgrade keeps them, because more processes have less memory each. A StatefulSet without the variable runs one.
*/}}
{{- define "shardforge.processes" -}}
{{- $kept := "auto" -}}
{{- if .installed -}}
{{- $kept = "1" -}}
{{- range .installed.spec.template.spec.containers -}}
{{- range .env -}}
{{- if eq .name "SHARDFORGE_CLUSTER_PROCESSES" }}{{ $kept = .value }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ .values.processes | default (get (.values.env | default dict) "SHARDFORGE_CLUSTER_PROCESSES") | default $kept }}
{{- end }}
