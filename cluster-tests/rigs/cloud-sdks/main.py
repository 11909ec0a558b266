"""Records the requests of the SDKs and of kes, and reports their differences. Start it with check.sh."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import comparison
import fixtures
import kes_calls
from recorder import Recorder
from services import ROUTES


def main(program: str) -> int:
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        fixtures.write_credentials()
        kes = kes_calls.Kes(program)
        recorder = Recorder(ROUTES)
        # The SDKs get their own process, because they read endpoints from the environment when they are imported.
        sdk_calls = [sys.executable, "-B", str(Path(__file__).with_name("sdk_calls.py"))]
        subprocess.run(sdk_calls, env=fixtures.ENVIRONMENT, check=True, timeout=fixtures.TIMEOUT)
        from_sdks = recorder.take()
        kes_calls.send_all(kes, recorder)
        from_kes = recorder.take()

    problems = comparison.problems(from_kes, from_sdks)
    for problem in problems:
        print(f"FAILED: {problem}")
    print(f"compared {len(from_kes.keys() & from_sdks.keys())} operations, and found {len(problems)} problems")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
