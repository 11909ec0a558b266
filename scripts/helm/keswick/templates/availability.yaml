{{- $name := include "keswick.name" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  {{- if include "keswick.watchesQuorum" . }}
  # While any node has no quorum, the pod of quorum.yaml is not ready and uses up the budget. A drain must still be able
  # to evict that pod.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels:
      {{- include "keswick.selector" . | nindent 6 }}
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [node, quorum]
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "keswick.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 7373
    - ports:
        - port: 7374
      from:
        - podSelector:
            matchLabels:
              {{- include "keswick.selector" . | nindent 14 }}
              app.kubernetes.io/component: node
{{- end }}
