#!/usr/bin/env python3
# mypy: ignore-errors
"""Puts and gets small objects until SIGTERM, then prints a summary: load.py URL FAILURES STALL WHAT

URL is a publicly writable bucket, and WHAT is a title for the output. The exit code is 1 if more than FAILURES
operations failed, or if one took more than STALL seconds. With LOAD_KEYS=N in the environment, each object is encrypted with
one of the keys minio-0 to minio-(N-1) instead of the default key.
"""

import http.client
import os
import random
import re
import signal
import sys
import threading
import time
import urllib.parse

WORKERS = int(os.environ.get("LOAD_WORKERS", "16"))
PAUSE = 0.1  # seconds between the operations of a worker
TIMEOUT = 60
KEYS = int(os.environ.get("LOAD_KEYS", "0"))


def message(error):
    found = re.search("<Message>(.*?)</Message>", error)
    return found[1] if found else error


def main(url, failures_max, stall_max, what):
    bucket = urllib.parse.urlsplit(url)
    begin = time.monotonic()
    over = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: over.set())
    print(what, flush=True)
    operations = []  # (duration in seconds, start time, error)

    def ask(connection, method, path, body=None, expected=None, key=None):
        started = time.monotonic()
        wrong, content = None, None
        try:
            headers = {}
            if key:
                headers["x-amz-server-side-encryption"] = "aws:kms"
                headers["x-amz-server-side-encryption-aws-kms-key-id"] = key
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            content = answer.read()
            if answer.status != 200:
                wrong = f"{answer.status} {message(content.decode(errors='replace'))}"
        except (OSError, http.client.HTTPException) as error:
            connection.close()  # the next request reconnects
            wrong = repr(error)
        if expected and not wrong and content != expected:
            wrong = "another content"
        operations.append((time.monotonic() - started, started - begin, wrong and f"{method} {path}: {wrong}"))
        return not wrong

    def work(worker):
        connection = http.client.HTTPConnection(bucket.hostname, bucket.port, timeout=TIMEOUT)
        path = f"{bucket.path}/{worker}"
        choices = random.Random(worker)  # a fixed seed, so that every run uses the same keys
        while not over.wait(PAUSE):
            content = os.urandom(1024)
            key = f"minio-{choices.randrange(KEYS)}" if KEYS else None
            if ask(connection, "PUT", path, content, key=key) and not over.wait(PAUSE):
                ask(connection, "GET", path, expected=content)

    workers = [threading.Thread(target=work, args=(worker,)) for worker in range(WORKERS)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()

    failures = [operation for operation in operations if operation[2]]
    stall, at, _ = max(operations, key=lambda operation: operation[0])
    print(
        f"  {len(operations)} operations in {time.monotonic() - begin:.0f} s, {len(failures)} failed, "
        f"longest stall {stall:.2f} s (after {at:.1f} s)"
    )
    for took, at, wrong in failures[:5]:
        print(f"  after {at:.1f} s, for {took:.2f} s: {wrong}")
    return len(failures) > int(failures_max) or stall > float(stall_max)


sys.exit(main(*sys.argv[1:]))
