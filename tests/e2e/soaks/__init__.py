"""Long runs of real nodes under load and faults.

rows      each soak as data, and the words that change and combine soaks
runner    plays a soak: it starts the cluster and the workloads, and strikes round after round
faults    what can strike a node

Most other modules are workloads, each with its checks.
"""
