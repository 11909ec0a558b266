"""Runs SeaweedFS with a transit engine, for shell scripts: with_seaweedfs.py WEED

Reads the commands `start URL TOKEN CA`, `print_access`, `write` and `read`.
"""
import os
import signal
import sys
from pathlib import Path

from weed import ACCESS_KEY, SECRET_KEY, Bucket, Weed

weed = Weed(Path(sys.argv[1]), Path.cwd())
bucket = Bucket(weed, "moved")
objects: list[bytes] = []


def start(url: str, token: str, ca: str) -> None:
    weed.start({"type": "openbao", "address": url, "token": token, "ca_cert": ca})


def print_access() -> None:
    print(weed.url("s3"), f"{ACCESS_KEY}:{SECRET_KEY}")


def write() -> None:
    if not objects:
        bucket.call("create_bucket")
    for size in (*range(100, 110), 9 << 20):
        body = os.urandom(size)
        bucket.call("put_object", Key=str(len(objects)), Body=body, ServerSideEncryption="aws:kms", SSEKMSKeyId="objects")
        objects.append(body)


def read() -> None:
    for number, body in enumerate(objects):
        bucket.verify(str(number), body)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
try:
    for command, *arguments in map(str.split, sys.stdin):
        globals()[command](*arguments)
        print(f"{command}: {len(objects)} objects", flush=True)
finally:
    weed.kill()
