#!/usr/bin/env -S python3 -B
"""Checks that the requests and commands that succeed with the previous release also succeed with a new one."""

import argparse
import re
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from intended import INTENDED
from outcome import Outcome, differences
from recording import Recording
from routes import all_routes, uncovered
from scenarios import SCENARIOS, Scenario, cluster
from server import Credentials, Program, isolate

# Number of scenarios that run at the same time. They mostly wait for servers.
JOBS = 4

# A scenario, the program that it starts with, and the program that it upgrades to.
Run = tuple[Scenario, Program, Program]
Results = dict[Run, dict[str, Outcome]]


def title(run: Run) -> str:
    scenario, program, successor = run
    programs = program.name if program is successor else f"{program.name} to {successor.name}"
    return f"{programs} {scenario.play.__name__}"


def play(credentials: Credentials, run: Run) -> dict[str, Outcome]:
    scenario, program, successor = run
    recording = Recording(credentials, program, successor)
    try:
        scenario.play(recording)
    except Exception as error:
        raise RuntimeError(f"{title(run)} was aborted after {list(recording.outcomes.items())[-1:]}") from error
    finally:
        recording.close()
    return recording.outcomes


def compare(pairs: dict[Run, Run], results: Results) -> Iterator[str]:
    """Yields a line for each difference between a run of a released program and the same run with the new program."""
    for released, new in pairs.items():
        for case, outcome in results[released].items():
            found = differences(outcome, results[new][case]) if case in results[new] else ["did not run"]
            yield from (f"{title(released)}: {case}: {difference}" for difference in found)


def report(pairs: dict[Run, Run], results: Results, routes: list[str]) -> bool:
    """Prints all problems and a summary, and returns whether the check has passed."""
    lines = list(compare(pairs, results))
    problems = [line for line in lines if not any(re.search(pattern, line) for pattern in INTENDED)]
    intended = len(lines) - len(problems)
    unused = [pattern for pattern in INTENDED if not any(re.search(pattern, line) for line in lines)]
    problems += [f"an intended difference matches nothing: {pattern}" for pattern in unused]
    outcomes = [outcome for cases in results.values() for outcome in cases.values()]
    problems += [f"a route has no successful case: {route}" for route in uncovered(routes, outcomes)]
    compared = sum(outcome.ok for released in pairs for outcome in results[released].values())
    summary = f"{len(routes)} routes, {compared} comparisons, {intended} intended differences, {len(problems)} problems"
    print(*problems, summary, sep="\n")
    return not problems


def check(new: Program, old: Program, directory: Path, verbose: bool) -> bool:
    credentials = Credentials(old, directory / "credentials")
    pairs = {(scenario, old, old): (scenario, old if scenario.upgrades else new, new) for scenario in SCENARIOS if not scenario.is_new}
    # Scenarios that the previous release lacks still run, because they cover new routes.
    of_new = [(scenario, new, new) for scenario in SCENARIOS if not scenario.upgrades]
    runs = list(dict.fromkeys([*of_new, *pairs, *pairs.values()]))
    with ThreadPoolExecutor(JOBS) as pool:
        results = dict(zip(runs, pool.map(lambda run: play(credentials, run), runs), strict=True))
    if verbose:
        for run, cases in results.items():
            for case, outcome in cases.items():
                print(f"{title(run)}: {case}: {outcome.status} {sorted(outcome.fields()) if outcome.ok else outcome.body!r}")
    listing = next(results[run]["GET /v1/api"] for run in of_new if run[0].play is cluster)
    return report(pairs, results, all_routes(listing))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kes", type=Path, help="the new program")
    parser.add_argument("previous", type=Path, help="the program of the previous release")
    parser.add_argument("--verbose", action="store_true", help="print the outcome of every case")
    arguments = parser.parse_args()
    isolate()
    with tempfile.TemporaryDirectory() as directory:
        new, old = Program("new", arguments.kes.resolve()), Program(None, arguments.previous.resolve())
        return 0 if check(new, old, Path(directory), arguments.verbose) else 1


if __name__ == "__main__":
    sys.exit(main())
