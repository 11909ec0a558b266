apiVersion: v2
name: keswick
description: A clustered key management server that speaks the KES API
type: application
version: 0.12.0
appVersion: 0.12.0
# The pause before a container is stopped (`lifecycle.preStop.sleep`) needs no shell since then.
kubeVersion: ">=1.30.0-0"
