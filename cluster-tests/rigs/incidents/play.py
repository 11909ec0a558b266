# mypy: ignore-errors
"""Plays incidents, each in its own cluster, and prints what was reported. See cluster-tests/rigs/incidents/run.sh."""

import json
import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

from causes import INCIDENTS, Incident
from processes import wait_for
from stage import NODES, Stage

# How long alerts are watched: at least long enough for rules with `for: 1m`, and at most for those with `for: 5m`.
WATCH_SECONDS_MIN, WATCH_SECONDS_MAX = 100, 400
DIAGNOSIS_SECONDS_MAX = 2
CONCURRENT_CLUSTERS = 4
# Incidents that set KES_TEST_LEVEL, which release builds ignore.
DEBUG_INCIDENTS = ("downgrade", "stuck-upgrade")


def watch_alerts(stage: Stage, expected: tuple[str, ...], began: float) -> dict[str, str]:
    """Returns the delay and the summary of each alert that fires, by name."""
    fired: dict[str, str] = {}
    while (elapsed := time.monotonic() - began) < WATCH_SECONDS_MAX:
        for name, summary in stage.firing_alerts().items():
            fired.setdefault(name, f"after {elapsed:.0f} s: {summary}")
        if elapsed > WATCH_SECONDS_MIN and fired.keys() >= set(expected):
            break
        time.sleep(1)
    return fired


def play(stage: Stage, incident: Incident, report: list[str]) -> None:
    stage.set_up(**incident.setup)
    for node in NODES:
        stage.send("app", "generate/app-1", 1, node=node)
    earlier, began = stage.log_lines(), time.monotonic()
    incident.cause(stage)
    code, text = incident.finding
    durations: list[float] = []

    def is_found() -> bool:
        asked = time.monotonic()
        findings = stage.findings()
        durations.append(time.monotonic() - asked)
        report[:] = ["{severity} {code} {nodes}: {message} -> {action}".format(**finding) for finding in findings]
        return any(finding["code"] == code and text in json.dumps(finding) for finding in findings)

    wait_for(f"the finding {code}", is_found)
    found_after = time.monotonic() - began
    alerts = watch_alerts(stage, incident.alerts, began)
    wait_for(f"the finding {code} at the end", is_found)
    assert all(is_found() for _ in range(incident.repetitions)), "the finding comes and goes"
    lines = sorted(stage.log_lines() - earlier)
    matching = [line for line in lines if incident.log in line]
    report += [f"{name} {details}" for name, details in alerts.items()] + matching[:1]
    report.append(f"found after {found_after:.1f} s; slowest diagnosis {max(durations):.2f} s; {len(lines)} log lines")
    assert matching or not incident.log, lines
    assert alerts.keys() - set(incident.consequences) == set(incident.alerts), "other alerts were expected"
    assert max(durations) < DIAGNOSIS_SECONDS_MAX, "the diagnosis was too slow"


def stay_idle(stage: Stage, report: list[str]) -> None:
    stage.set_up()
    earlier = stage.log_lines()
    for _ in range(60):
        time.sleep(60)
        report += [json.dumps(finding) for finding in stage.findings() if finding["severity"] != "note"]
        report += stage.firing_alerts().values()
    report += sorted(stage.log_lines() - earlier)
    assert not report, "a healthy cluster must report nothing"


def run(name: str) -> bool:
    report: list[str] = []
    has_passed = True
    try:
        with Stage(os.path.realpath(sys.argv[1])) as stage:
            if name == "idle":
                stay_idle(stage, report)
            else:
                play(stage, INCIDENTS[name], report)
    except Exception as error:
        report += [traceback.format_exc(), getattr(error, "stderr", None) or ""]
        has_passed = False
    print("\n    ".join([f"{'passed' if has_passed else 'FAILED'} {name}", *report]), flush=True)
    return has_passed


if __name__ == "__main__":
    if len(sys.argv) < 2 or set(sys.argv[2:]) - {"idle", *INCIDENTS}:
        sys.exit(f"usage: cluster-tests/rigs/incidents/run.sh KES [INCIDENT]...\nincidents: idle {' '.join(INCIDENTS)}")
    with ThreadPoolExecutor(CONCURRENT_CLUSTERS) as pool:
        results = list(pool.map(run, sys.argv[2:] or [name for name in INCIDENTS if name not in DEBUG_INCIDENTS]))
    sys.exit(0 if all(results) else 1)
