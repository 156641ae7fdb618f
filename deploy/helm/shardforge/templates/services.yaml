# The Service for clients. It routes only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "shardforge.labels" . | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ (.Values.service).type | default "ClusterIP" }}
  selector: {{- include "shardforge.labels" . | nindent 4 }}
  ports:
    - {name: sql, port: 5432, targetPort: sql}
---
# The headless Service through which nodes find each other, even before they are ready or while one waits to stop.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "shardforge.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "shardforge.labels" . | nindent 4 }}
  ports:
    - {name: sql, port: 5432, targetPort: sql}
    - {name: http, port: 8432, targetPort: http}
