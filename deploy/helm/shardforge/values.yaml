# docs/guides/kubernetes.md explains these values.

# No image is published. Build one from deploy/Dockerfile, and push it to your registry.
image: shardforge:0.7.0
imagePullPolicy: ""
# For example, [{name: registry}].
imagePullSecrets: []

# Added pods join the cluster. Removed pods first move their replicas away, and then leave the cluster.
replicas: 3

# The name of a Secret with the keys password and cluster-key. Defaults to the release name.
secret: ""

# The name of a cert-manager Secret for '*.RELEASE-nodes.NAMESPACE.svc', or of a Secret with the files from
# `shardforge cert node`. If empty, TLS is off.
certsSecret: ""

storage:
  size: 20Gi
  className: ""

# Processes per pod: a number, or auto for one per two of the pod's cores, but no more than one per 512Mi of memory.
# They listen on consecutive ports from 5432. If empty, a new release uses auto, and an upgraded one keeps its number.
processes: ""

# A node sizes its memory use from the container's limit. Without a limit, it assumes all of the machine's memory.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# Additional environment variables, such as SHARDFORGE_SQL_MAX_CONNECTIONS: 200.
env: {}

backup:
  # For example, s3://bucket/shop. If empty, no backups are taken unless ALTER SYSTEM sets a destination.
  destination: ""
  # The backup interval and retention, such as 10s and 7d. If empty, the node's defaults apply.
  every: ""
  keep: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""
  # A Secret whose entry `key` is the file from `shardforge backup key`. If empty, backups are not encrypted.
  keySecret: ""

# The maximum time that a deleted pod keeps serving while another pod is down, or while it moves its replicas away.
stopWaitSeconds: 86400
# If empty, the sum of stopWaitSeconds, the node's cluster.unready_sec and cluster.drain_sec, and one minute.
terminationGracePeriodSeconds: null

zones:
  # Whether pods are spread over zones: preferred, required or none.
  spread: preferred
  # Whether each node's locality is set to its zone, so that a shard's replicas are placed in different zones.
  # Pods must have the label topology.kubernetes.io/zone, which Kubernetes 1.35 and later add.
  locality: false

# Pods are scheduled on different machines, unless you set your own podAntiAffinity here.
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# If empty, these meet the restricted Pod Security Standard. Any value replaces the whole context.
podSecurityContext: {}
securityContext: {}

extraVolumes: []
extraVolumeMounts: []

serviceAccount:
  # An existing service account. If empty, the chart creates one. The account gets read access to the StatefulSet.
  name: ""
  # Annotations for the account that the chart creates, such as a cloud role that can write backups.
  annotations: {}

service:
  type: ClusterIP
  annotations: {}

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: ""
  labels: {}
