{{- if not (.Values.serviceAccount).name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "shardforge.labels" . | nindent 4 }}
  {{- with (.Values.serviceAccount).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- /* Inherit the image pull secrets of the account `default`. */}}
{{- with (lookup "v1" "ServiceAccount" .Release.Namespace "default").imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- end }}
---
# A terminating pod reads the StatefulSet's replica count, to find out whether its node must leave the cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "shardforge.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ .Release.Name | quote }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "shardforge.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .Release.Name }}-nodes}
subjects:
  - kind: ServiceAccount
    name: {{ include "shardforge.account" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
