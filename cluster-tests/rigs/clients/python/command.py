"""Command line of the Python clients: `PROGRAM ACTION KEY`. Endpoint and credentials come from the environment."""
import sys
from collections.abc import Callable


def run(*actions: Callable[[str, bytes], bytes]) -> None:
    """Calls the function named ACTION with KEY and standard input, and writes its result to standard output."""
    name, key = sys.argv[1:]
    action = {action.__name__: action for action in actions}[name]
    sys.stdout.buffer.write(action(key, sys.stdin.buffer.read()))
