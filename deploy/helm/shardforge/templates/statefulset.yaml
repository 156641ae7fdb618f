apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "shardforge.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  # A node is ready before its replicas have caught up.
  minReadySeconds: 15
  selector:
    matchLabels: {{- include "shardforge.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "shardforge.labels" . | nindent 8 }}
    spec:
      # A Service named shardforge would bring variables SHARDFORGE_..., which a node refuses as unknown keys.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "shardforge.labels" . | nindent 18 }}
      containers:
        - name: shardforge
          image: {{ .Values.image | quote }}
          args:
            - start
            - --join={{ include "shardforge.join" . }}
            - --advertise=$(POD_NAME).{{ include "shardforge.domain" . }}:5432
            - --password-file=/etc/shardforge/secret/password
            - --cluster-key-file=/etc/shardforge/secret/cluster-key
            {{- if .Values.certsSecret }}
            - --certs=/etc/shardforge/certs
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
            - name: SHARDFORGE_CLUSTER_PROCESSES
              value: {{ include "shardforge.processes" (dict "values" .Values "installed" $installed) | quote }}
            {{- range $name, $value := omit (.Values.env | default dict) "SHARDFORGE_CLUSTER_PROCESSES" }}
            - name: {{ $name }}
              value: {{ $value | quote }}
            {{- end }}
          ports:
            - {name: sql, containerPort: 5432}
            - {name: http, containerPort: 8432}
          # Opening the shards after a crash may keep the event loop.
          startupProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            failureThreshold: 1800
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 1
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/shardforge}
            - {name: secret, mountPath: /etc/shardforge/secret, readOnly: true}
            {{- if .Values.certsSecret }}
            - {name: certs, mountPath: /etc/shardforge/certs, readOnly: true}
            {{- end }}
      volumes:
        - name: secret
          secret: {secretName: {{ .Values.secret | default .Release.Name | quote }}}
        {{- if .Values.certsSecret }}
        - name: certs
          secret: {secretName: {{ .Values.certsSecret | quote }}}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size | quote }}}
