# How Prometheus scrapes a cluster of kes, over mTLS, with an identity that may read metrics and nothing else.
#
# The identity:   kes identity new --key prometheus.key --cert prometheus.crt --expiry 3650d
# Its policy, in the configuration of each node:
#
#   policy:
#     prometheus:
#       allow:
#       - /v1/metrics
#       identities:
#       - ${PROMETHEUS_IDENTITY}
#
# What each family means: src/docs/reference/metrics.md. What to do about an alert: src/docs/repair/alerts.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: kes
    scheme: https
    metrics_path: /v1/metrics
    tls_config:
      # The CA that signed the server's certificate, or the certificate itself if it is self-signed.
      ca_file: ca.crt
      cert_file: prometheus.crt
      key_file: prometheus.key
    static_configs:
      - targets:
          - kes1.example.org:7373
          - kes2.example.org:7373
          - kes3.example.org:7373
