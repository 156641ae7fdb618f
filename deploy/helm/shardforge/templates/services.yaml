# Clients connect here, and reach only nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "shardforge.labels" . | nindent 4 }}
spec:
  selector: {{- include "shardforge.labels" . | nindent 4 }}
  ports:
    - {name: sql, port: 5432, targetPort: sql}
---
# Nodes find each other here, also before any of them is ready.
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
