#!/usr/bin/env python3
"""Stores objects with SSE-KMS in an object store, runs a command, stores objects again, and reads all of them.

    scripts/front-ends/objects.py ENDPOINT COMMAND

The object store must accept the access key `access` with the secret `secret`. Its KMS must have the key `objects`.
"""
import os
import subprocess
import sys
import time

import boto3
from botocore.exceptions import ClientError, EndpointConnectionError

endpoint, command = sys.argv[1:]
store = boto3.client(
    "s3", endpoint_url=endpoint, aws_access_key_id="access", aws_secret_access_key="secret", region_name="us-east-1"
)
for _ in range(120):
    try:
        store.create_bucket(Bucket="bucket")
        break
    except EndpointConnectionError:
        time.sleep(0.5)

contents = {f"object-{size}": os.urandom(10**size) for size in range(1, 7)}


def put(name, content, key="objects"):
    store.put_object(Bucket="bucket", Key=name, Body=content, ServerSideEncryption="aws:kms", SSEKMSKeyId=key)


for name, content in contents.items():
    put(f"before/{name}", content)
subprocess.run(command, shell=True, check=True)
for name, content in contents.items():
    put(f"after/{name}", content)
    for when in ("before", "after"):
        answer = store.get_object(Bucket="bucket", Key=f"{when}/{name}")
        assert answer["Body"].read() == content and answer["ServerSideEncryption"] == "aws:kms", name
try:
    put("without-key", b"x", key="missing")
    sys.exit("an object was stored with a key that does not exist")
except ClientError as error:
    print(f"with a missing key: {error}")
print(f"{2 * len(contents)} objects were stored and read")
