{{- $name := include "keswick.name" . }}
# For clients that know one address: leads to the nodes that can decrypt.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "keswick.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - name: api
      port: 7373
      targetPort: api
---
# Names each node. A new cluster begins when its nodes have found each other, and none is ready before.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "keswick.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "keswick.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - name: api
      port: 7373
      targetPort: api
    - name: nodes
      port: 7374
      targetPort: nodes
