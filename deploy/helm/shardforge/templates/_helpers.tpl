{{/*
`helm upgrade --reuse-values` uses the values of the installed chart, without the defaults of this one,
so the templates must tolerate missing values.
*/}}

{{/* These labels are the StatefulSet's selector, which is immutable. */}}
{{- define "shardforge.labels" -}}
app.kubernetes.io/name: shardforge
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "shardforge.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The first three pods create the cluster together. Later pods join them, so scaling up restarts no pod. */}}
{{- define "shardforge.join" -}}
{{- range $number := until (int (min 3 .Values.replicas)) -}}
{{ if $number }},{{ end }}{{ $.Release.Name }}-{{ $number }}.{{ include "shardforge.domain" $ }}:5432
{{- end -}}
{{- end }}

{{/*
The number of processes per pod, from `values` or else from the `installed` StatefulSet, if there is one.
An upgrade keeps the number, since more processes would each get less memory. If the variable is absent, it is 1.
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

{{- define "shardforge.account" -}}
{{ (.Values.serviceAccount).name | default (printf "%s-nodes" .Release.Name) }}
{{- end }}

{{- define "shardforge.stopWait" -}}
{{ .Values.stopWaitSeconds | default 86400 | int }}
{{- end }}

{{/* The time that a node has after SIGTERM: its unready period, its drain period, and one more minute. */}}
{{- define "shardforge.stopTime" -}}
{{- $env := .Values.env | default dict -}}
{{ addf ($env.SHARDFORGE_CLUSTER_UNREADY_SEC | default 3) ($env.SHARDFORGE_CLUSTER_DRAIN_SEC | default 0) 60 | ceil | int }}
{{- end }}

{{- define "shardforge.gracePeriod" -}}
{{ .Values.terminationGracePeriodSeconds | default (add (include "shardforge.stopWait" .) (include "shardforge.stopTime" .)) | int }}
{{- end }}

{{/* The node's settings. They are variables rather than flags, so that the hook and `kubectl exec` see them too. */}}
{{- define "shardforge.variables" -}}
{{- $all := dict "OPTIONAL_SHARDFORGE_CLUSTER_REJOIN" true "OPTIONAL_SHARDFORGE_MONITORING_LOG_MAX_SIZE" "64MB" -}}
{{- range $key, $value := pick (.Values.backup | default dict) "destination" "every" "keep" -}}
{{- if $value }}{{ $_ := set $all (printf "SHARDFORGE_BACKUP_%s" (upper $key)) $value }}{{ end -}}
{{- end -}}
{{- if (.Values.backup).keySecret }}{{ $_ := set $all "SHARDFORGE_BACKUP_KEY_FILE" "/etc/shardforge/backup/key" }}{{ end -}}
{{- if (.Values.zones).locality }}{{ $_ := set $all "SHARDFORGE_CLUSTER_LOCALITY" "zone=$(POD_ZONE)" }}{{ end -}}
{{- range $name, $value := .Values.env }}{{ $_ := set $all $name $value }}{{ end -}}

{{- /* `env` cannot override the following variables. */ -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name -}}
{{- $_ := set $all "SHARDFORGE_CLUSTER_PROCESSES" (include "shardforge.processes" (dict "values" .Values "installed" $installed)) -}}
{{- $_ := set $all "SHARDFORGE_CLUSTER_JOIN" (include "shardforge.join" .) -}}
{{- $_ := set $all "SHARDFORGE_CLUSTER_ADVERTISE_ADDRESS" (printf "$(POD_NAME).%s:5432" (include "shardforge.domain" .)) -}}
{{- $_ := set $all "SHARDFORGE_SECURITY_PASSWORD_FILE" "/etc/shardforge/secret/password" -}}
{{- $_ := set $all "SHARDFORGE_SECURITY_CLUSTER_KEY_FILE" "/etc/shardforge/secret/cluster-key" -}}
{{- if .Values.certsSecret }}{{ $_ := set $all "SHARDFORGE_SECURITY_CERTS" "/etc/shardforge/certs" }}{{ end -}}

{{- /* Helm reads numbers as floats, and would print a million as 1e+06. JSON prints all digits. */ -}}
{{- range $name, $value := $all }}
{{- if not (kindIs "invalid" $value) }}
- name: {{ $name }}
  value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
{{- end }}
{{- end }}
{{- end }}
