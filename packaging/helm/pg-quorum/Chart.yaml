apiVersion: v2
name: pg-quorum
description: Serverless PostgreSQL on storage with six copies in three zones
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.33.0-0"
