{{- if include "keswick.watchesQuorum" . }}
{{- $name := include "keswick.name" . }}
# A node's pod stays ready without a quorum, so that clients can still decrypt. Kubernetes then needs another source for
# whether a node may be stopped. This pod has one container for each node, which is ready while that node has a quorum
# and accepts changes. The disruption budget and the check of `helm upgrade` use it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-quorum
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
spec:
  replicas: 1
  # A second ready pod would let the disruption budget allow two evictions.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "keswick.selector" . | nindent 6 }}
      app.kubernetes.io/component: quorum
  template:
    metadata:
      labels:
        {{- include "keswick.labels" . | nindent 8 }}
        app.kubernetes.io/component: quorum
    spec:
      {{- include "keswick.pod" (dict "root" . "own" (list "terminationGracePeriodSeconds")) | nindent 6 }}
      terminationGracePeriodSeconds: 1
      containers:
        {{- range $i := until (int .Values.replicas) }}
        - name: {{ $name }}-{{ $i }}
          {{- include "keswick.command" $ | nindent 10 }}
          # Only the probe matters. The image has no `sleep`, so wait for input that never arrives.
          args: [identity, of, /dev/stdin]
          stdin: true
          readinessProbe:
            exec:
              command: [/kes, status, --check, ready, --insecure, --server, "{{ $name }}-{{ $i }}.{{ $name }}-nodes:7373"]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
        {{- end }}
{{- end }}
