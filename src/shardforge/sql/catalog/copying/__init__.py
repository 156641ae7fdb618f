"""Copies of objects under new oids, as a restore and CREATE DATABASE ... TEMPLATE make them.

references  declares every oid in a descriptor, and finds, replaces or removes them
numbers     gives descriptors their new oids
pairs       gives stored keys and rows their new oids
"""
