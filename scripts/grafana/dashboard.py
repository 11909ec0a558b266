#!/usr/bin/env python3
# mypy: ignore-errors
"""Generates the Grafana dashboard scripts/grafana/keswick.json from the panels, queries and units defined here."""

import json
import pathlib

J = 'job="kes",instance=~"$instance"'
R = "$__rate_interval"
FAILED = ',code="5xx"'


def rate(name, labels=""):
    return f"rate({name}{{{J}{labels}}}[{R}])"


def quantile(q, by, name, labels=""):
    by = ", ".join([*by, "le"])
    return f"histogram_quantile({q}, sum by ({by}) ({rate(name + '_bucket', labels)}))"


ROWS = [
    ("Overview", [
        ("Nodes up", "short", [(f"up{{{J}}}", "{{instance}}")]),
        ("Phase", "short", [(f"kes_phase{{{J}}} == 1", "{{instance}} {{phase}}")]),
        ("Requests by status", "reqps", [(f"sum by (code) ({rate('kes_requests_total')})", "{{code}}")]),
        ("Requests by route", "reqps", [(f"sum by (route) ({rate('kes_request_seconds_count')})", "{{route}}")]),
        ("Error rate (5xx)", "percentunit", [(f"sum by (instance) ({rate('kes_requests_total', FAILED)}) / sum by (instance) ({rate('kes_requests_total')})", "{{instance}}")]),
        ("Latency by route, median", "s", [(quantile(0.5, ["route"], "kes_request_seconds", ',code="2xx"'), "{{route}}")]),
        ("Latency by route, 99 %", "s", [(quantile(0.99, ["route"], "kes_request_seconds", ',code="2xx"'), "{{route}}")]),
        ("Requests in progress", "short", [(f"kes_http_request_active{{{J}}}", "{{instance}}")]),
        ("Rejected requests", "reqps", [(f"sum by (cause) ({rate('kes_request_rejections_total')})", "{{cause}}")]),
    ]),
    ("Connections", [
        ("Open connections", "short", [(f"kes_connections_open{{{J}}}", "{{instance}}")]),
        ("TLS handshakes", "ops", [(f"sum by (result) ({rate('kes_tls_handshakes_total')})", "{{result}}")]),
        ("TLS handshake, 99 %", "s", [(quantile(0.99, ["instance"], "kes_tls_handshake_seconds"), "{{instance}}")]),
        ("Time until certificates expire", "s", [(f"kes_tls_certificate_expiry_timestamp_seconds{{{J},certificate!=\"cluster_authority\"}} - time()", "{{instance}} {{certificate}}")]),
    ]),
    ("Keystore and cache", [
        ("Keystore up, circuit breaker open", "short", [(f"kes_keystore_up{{{J}}}", "{{instance}} up"), (f"kes_keystore_circuit_open{{{J}}}", "{{instance}} circuit open")]),
        ("Keystore calls", "ops", [(f"sum by (operation, outcome) ({rate('kes_keystore_call_seconds_count')})", "{{operation}} {{outcome}}")]),
        ("Keystore latency, 99 %", "s", [(quantile(0.99, ["operation"], "kes_keystore_call_seconds"), "{{operation}}")]),
        ("Retries, circuit breaker openings", "ops", [(rate("kes_keystore_retries_total"), "{{instance}} retries"), (rate("kes_keystore_circuit_opened_total"), "{{instance}} opened")]),
        ("Cache hit ratio", "percentunit", [(f"sum by (instance) ({rate('kes_cache_hits')}) / (sum by (instance) ({rate('kes_cache_hits')}) + sum by (instance) ({rate('kes_cache_misses')}))", "{{instance}}")]),
        ("Cache: keys and age", "short", [(f"kes_cache_keys{{{J}}}", "{{instance}} keys"), (f"kes_cache_age_seconds{{{J}}}", "{{instance}} age (s)"), (f"kes_cache_offline{{{J}}}", "{{instance}} offline")]),
    ]),
    ("Consensus", [
        ("Leader", "short", [(f"kes_raft_is_leader{{{J}}}", "{{instance}}")]),
        ("Term, elections", "short", [(f"kes_raft_term{{{J}}}", "{{instance}} term"), (f"increase(kes_raft_elections_total{{{J}}}[{R}])", "{{instance}} elections")]),
        ("Role", "short", [(f"kes_raft_role{{{J}}} == 1", "{{instance}} {{role}}")]),
        ("Time since last contact with a quorum", "s", [(f"kes_raft_contact_age_seconds{{{J}}}", "{{instance}}")]),
        ("Entries applied", "ops", [(f"deriv(kes_raft_applied_index{{{J}}}[{R}])", "{{instance}}")]),
        ("Follower lag", "short", [(f"kes_raft_follower_lag_entries{{{J}}}", "{{follower}}")]),
        ("Proposals, 99 %", "s", [(quantile(0.99, ["instance"], "kes_raft_proposal_seconds", ',outcome="decided"'), "{{instance}}")]),
        ("Proposals per entry, waiting", "short", [(f"sum by (instance) ({rate('kes_raft_batch_proposals_sum')}) / sum by (instance) ({rate('kes_raft_batch_proposals_count')})", "{{instance}} per entry"), (f"kes_raft_proposals_waiting{{{J}}}", "{{instance}} waiting")]),
    ]),
    ("Disk", [
        ("fsync, median and 99 %", "s", [(quantile(0.5, ["instance"], "kes_storage_fsync_seconds"), "{{instance}} median"), (quantile(0.99, ["instance"], "kes_storage_fsync_seconds"), "{{instance}} 99 %")]),
        ("Free disk space", "bytes", [(f"kes_storage_free_bytes{{{J}}}", "{{instance}}")]),
        ("Database and snapshots", "bytes", [(f"kes_storage_database_bytes{{{J}}}", "{{instance}} database"), (f"kes_snapshot_bytes{{{J}}}", "{{instance}} snapshots")]),
        ("Age of the newest snapshot", "s", [(f"time() - kes_snapshot_timestamp_seconds{{{J}}}", "{{instance}}")]),
    ]),
    ("Process", [
        ("CPUs in use", "short", [(rate("kes_process_cpu_seconds_total"), "{{instance}}")]),
        ("Memory", "bytes", [(f"kes_system_mem_heap_used{{{J}}}", "{{instance}}")]),
        ("Open files, threads", "short", [(f"kes_process_open_files{{{J}}}", "{{instance}} files"), (f"kes_system_num_threads{{{J}}}", "{{instance}} threads")]),
        ("Audit queue, log records", "short", [(f"kes_audit_queue_records{{{J}}}", "{{instance}} queue"), (rate("kes_log_audit_events"), "{{instance}} audit/s"), (rate("kes_log_error_events"), "{{instance}} errors/s")]),
        ("Audit log: written, lost, writable", "short", [(rate("kes_audit_records_written"), "{{instance}} written/s"), (f"{rate('kes_audit_records_lost')} + {rate('kes_audit_syslog_lost')}", "{{instance}} lost/s"), (f"kes_audit_writable{{{J}}}", "{{instance}} writable")]),
        ("Uptime", "s", [(f"kes_system_up_time{{{J}}}", "{{instance}}")]),
        ("Version", "short", [(f"kes_build_info{{{J}}}", "{{instance}} {{version}}")]),
    ]),
]


def main():
    source = {"type": "prometheus", "uid": "${datasource}"}
    panels, y, number = [], 0, 1
    for title, row in ROWS:
        panels.append({"id": number, "type": "row", "title": title, "collapsed": False, "panels": [], "gridPos": {"h": 1, "w": 24, "x": 0, "y": y}})
        y, number = y + 1, number + 1
        for index, (name, unit, targets) in enumerate(row):
            panels.append({
                "id": number,
                "type": "timeseries",
                "title": name,
                "datasource": source,
                "gridPos": {"h": 8, "w": 6, "x": index % 4 * 6, "y": y + index // 4 * 8},
                "fieldConfig": {"defaults": {"unit": unit, "custom": {"fillOpacity": 10}}, "overrides": []},
                "options": {"legend": {"displayMode": "list", "placement": "bottom"}, "tooltip": {"mode": "multi"}},
                "targets": [
                    {"refId": chr(65 + place), "datasource": source, "expr": expr, "legendFormat": legend}
                    for place, (expr, legend) in enumerate(targets)
                ],
            })
            number += 1
        y += (len(row) + 3) // 4 * 8
    dashboard = {
        "title": "Keswick",
        "uid": "keswick",
        "tags": ["kes"],
        "schemaVersion": 39,
        "editable": True,
        "refresh": "15s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": [
            {"name": "datasource", "type": "datasource", "query": "prometheus", "label": "Data source"},
            {"name": "instance", "type": "query", "label": "Node", "datasource": source, "query": {"query": 'label_values(up{job="kes"}, instance)', "refId": "instance"}, "multi": True, "includeAll": True, "allValue": ".*", "current": {"text": "All", "value": "$__all"}, "refresh": 2},
        ]},
        "panels": panels,
    }
    path = pathlib.Path(__file__).with_name("keswick.json")
    text = json.dumps(dashboard, indent=2) + "\n"
    # Write the file only if it has changed, because a write makes cargo rebuild the tests that include it.
    if not path.exists() or path.read_text() != text:
        path.write_text(text)


if __name__ == "__main__":
    main()
