"""Operating real nodes: backups, damage, full disks, imports, recovery and upgrades."""
