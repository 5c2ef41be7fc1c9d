# Added to values-trial.yaml, for a machine with one slow CPU.
image:
  repository: localhost
  pullPolicy: Never
gateway:
  env:
    QUORUM_GATEWAY_HOLD_TIMEOUT: 5min
probes:
  periodSeconds: 5
