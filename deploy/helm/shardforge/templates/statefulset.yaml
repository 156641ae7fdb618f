apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "shardforge.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # Pods must start in parallel, because none is ready until a majority is running. With this policy, an update can
  # delete a pod while another one is down, so the preStop hook delays its termination.
  podManagementPolicy: Parallel
  # Gives clients time to rediscover a restarted pod.
  minReadySeconds: 15
  selector:
    matchLabels: {{- include "shardforge.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "shardforge.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      # A Service named shardforge would inject SHARDFORGE_... variables, which a node rejects as unknown keys.
      enableServiceLinks: false
      serviceAccountName: {{ include "shardforge.account" . | quote }}
      # The preStop hook needs the token to read the StatefulSet.
      automountServiceAccountToken: true
      # The hook may have to kill a hung node, and PID 1 cannot be killed from inside its container.
      shareProcessNamespace: true
      terminationGracePeriodSeconds: {{ include "shardforge.gracePeriod" . }}
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      securityContext:
        {{- with .Values.podSecurityContext }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
        {{- end }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "shardforge.labels" . | nindent 18 }}
        {{- end }}
      {{- $spread := (.Values.zones).spread | default "preferred" }}
      {{- if ne $spread "none" }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ eq $spread "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{- include "shardforge.labels" . | nindent 14 }}
      {{- end }}
      containers:
        - name: shardforge
          image: {{ .Values.image | quote }}
          {{- with .Values.imagePullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
          args: [start]
          {{- with (.Values.backup).credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ . | quote }}}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_UID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
            {{- if (.Values.zones).locality }}
            - name: POD_ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            {{- end }}
            {{- include "shardforge.variables" . | trim | nindent 12 }}
          ports:
            - {name: sql, containerPort: 5432}
            - {name: http, containerPort: 8432}
          # Opening the shards after a crash can block the event loop.
          startupProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            failureThreshold: 1800
            # The kubelet also runs the hook after a failed probe, and would allow it the pod's long grace period.
            terminationGracePeriodSeconds: 30
          # A pod is ready once its replicas are voting and caught up. Only then can another pod be evicted.
          # This path is equivalent to /safez.
          readinessProbe:
            httpGet: {path: "/readyz?safe", port: http}
            periodSeconds: 1
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          lifecycle:
            preStop:
              exec:
                command:
                  - python3
                  - -c
                  - | {{- .Files.Get "files/pre_stop.py" | trim | nindent 20 }}
                  - {{ .Release.Namespace | quote }}
                  - {{ .Release.Name | quote }}
                  - {{ include "shardforge.stopWait" . | quote }}
                  - {{ include "shardforge.stopTime" . | quote }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- with .Values.securityContext }}
            {{- toYaml . | nindent 12 }}
            {{- else }}
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            {{- end }}
          # Secrets are mounted whole, because Kubernetes does not update a file that is mounted with subPath.
          volumeMounts:
            - {name: data, mountPath: /var/lib/shardforge}
            - {name: secret, mountPath: /etc/shardforge/secret, readOnly: true}
            {{- if .Values.certsSecret }}
            - {name: certs, mountPath: /etc/shardforge/certs, readOnly: true}
            {{- end }}
            {{- if (.Values.backup).keySecret }}
            - {name: backup-key, mountPath: /etc/shardforge/backup, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secret
          secret: {secretName: {{ .Values.secret | default .Release.Name | quote }}}
        {{- if .Values.certsSecret }}
        - name: certs
          secret: {secretName: {{ .Values.certsSecret | quote }}}
        {{- end }}
        {{- with (.Values.backup).keySecret }}
        - name: backup-key
          secret: {secretName: {{ . | quote }}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  # Kubernetes rejects any change to these templates.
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
