# For a trial on one machine. Its loss is the loss of all data.
trial: true
nodes:
  storage: {size: 5Gi}
  resources:
    requests: {cpu: 25m, memory: 128Mi}
gateway:
  replicas: 1
  resources:
    requests: {cpu: 25m, memory: 32Mi}
operator:
  replicas: 1
  resources:
    requests: {cpu: 25m, memory: 64Mi}
computes:
  parameters:
    pg_quorum.cache_size: 1GB
    # On one busy machine, a short lease only causes needless failovers.
    pg_quorum.lease: 5s
