apiVersion: v2
name: postgresql
description: One PostgreSQL server with a volume, for the image of kairos_testing.databases
version: 1.0.0
