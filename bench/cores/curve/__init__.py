"""How throughput grows with the number of processes, on simulated cores.

main       the command, and its demands
loads      tables that grow with the cluster, and their transactions
crowd      the clients that run one load on one cluster
rounds     a cluster's rate beside that of three nodes
messages   the simulation's messages, compared with those of real processes
real       those processes
"""
