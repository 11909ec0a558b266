"""Finds the routes of the three APIs that no case covers."""

import re
from pathlib import Path

from outcome import Outcome

API_SOURCES = Path(__file__).resolve().parents[3] / "src/api"


def table(file: str, name: str, row: str) -> list[tuple[str, ...]]:
    """Returns the groups of the pattern `row` for each row of a Rust array. Fails unless the pattern finds all rows."""
    found = re.search(rf"{name}: \[[^;]+; (\d+)\] = \[(.*?)\n\];", (API_SOURCES / file).read_text(), re.DOTALL)
    rows = [match.groups() for match in re.finditer(row, found[2])] if found else []
    if not found or len(rows) != int(found[1]):
        raise ValueError(f"cannot read {name} in {API_SOURCES / file}")
    return rows


def all_routes(listing: Outcome) -> list[str]:
    """Returns a regular expression for each route. `listing` is the response of a cluster to `/v1/api`."""
    routes = [f"{route['method']} {route['path']}{'.*' if route['path'].endswith('/') else ''}" for route in listing.json()]
    routes.append("GET /v1/live")
    source = (API_SOURCES / "route/table.rs").read_text()
    # The table also has a row for each right of the KV API. Only policies use their paths.
    if f" ROUTES: [Route; {len(routes) + source.count('secret_route(SecretRight::')}]" not in source:
        raise ValueError("/v1/api doesn't list all routes of route/table.rs: add the missing ones here")
    string = r'"([^"]*)",\s*'
    routes += [f"{method} /v1/{path}" for method, path in table("transit/route.rs", "SERVER_ROUTES", string * 2)]
    # This route always fails, because tokens can't be revoked.
    routes.remove("PUT /v1/auth/token/revoke-self")
    for method, before, after in table("transit/route.rs", "KEY_ROUTES", string * 3):
        routes.append(f"{method} /v1/transit/{before}[^/]+{after}")
    routes += [f"{method} /v1/transit/{path}" for method, path in table("transit/route.rs", "MOUNT_ROUTES", string * 2)]
    routes += [f"{method} /v1/secret/{segment}/.+" for method, segment in table("transit/kv/route.rs", "KV_ROUTES", string * 2)]
    routes += [f"GET /v1/sys/{path}" for path in ("mounts/secret", "mounts/secret/tune", "internal/ui/mounts/secret")]
    routes.append("GET /v1/secret/config")
    return routes + [name for (name,) in table("aws/call.rs", "OPERATIONS", string)]


def uncovered(routes: list[str], outcomes: list[Outcome]) -> list[str]:
    """Returns the routes without a successful request. A request that always fails would compare nothing."""
    covered = {outcome.route for outcome in outcomes if outcome.ok}
    covered |= {request.partition("?")[0] for request in covered}
    return [route for route in routes if not any(re.fullmatch(route, request) for request in covered)]
