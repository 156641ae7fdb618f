apiVersion: v2
name: shardforge
description: A distributed, PostgreSQL-compatible SQL database
type: application
version: 0.7.0
appVersion: "0.7.0"
