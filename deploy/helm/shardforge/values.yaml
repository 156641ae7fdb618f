# No image is published. Build one from deploy/Dockerfile, and push it to your registry.
image: shardforge:0.5.0

# To shrink the cluster, first run `shardforge cluster leave` for the pods with the highest numbers.
replicas: 3

# A Secret with the keys password and cluster-key. The default is the name of the release.
secret: ""

# A Secret with the files of `shardforge cert node '*.RELEASE-nodes.NAMESPACE.svc' --name RELEASE`. Empty: no TLS.
certsSecret: ""

storage:
  size: 20Gi
  className: ""

# The processes of each pod: a number, or auto for half of the cores that the pod may use, if each gets 512Mi of memory.
# They listen at consecutive ports from 5432 on. Empty: auto, but a release that is upgraded keeps what it has.
processes: ""

# A node divides its container's limit of memory. Without one, it would count on all memory of the machine.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# Further variables, such as SHARDFORGE_SQL_MAX_CONNECTIONS: "200".
env: {}
