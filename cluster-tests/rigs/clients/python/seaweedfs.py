"""Writes objects with SSE-KMS, and reads them before and after a restart of SeaweedFS, for seaweedfs.sh.

Usage: seaweedfs.py WEED KEY SETTING=VALUE...
KEY names an existing key. The settings are those of a KMS provider of SeaweedFS.

SeaweedFS 4.18 fails concurrent first writes, ranges and copies of encrypted objects, with OpenBao too, so they are not
tested. Neither is SSE-S3, for which SeaweedFS never calls the KMS.
"""

import json
import os
import random
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from weed import ACCESS_KEY, SECRET_KEY, Bucket, Weed

MIB = 1 << 20

# Name of the only unencrypted object. It proves that the search for plaintext on disk can find an object.
PLAIN = "plain"


def write_objects(bucket: Bucket, key: str) -> dict[str, bytes]:
    """Writes small, large and multipart objects, and returns their contents by name."""
    encryption = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": key}
    content = random.Random(0).randbytes
    sizes = {"first": 100, **{f"small-{number}": 1000 + number for number in range(40)}, "large": 9 * MIB, PLAIN: 5000}
    objects = {name: content(size) for name, size in sizes.items()}
    for name, body in objects.items():
        bucket.call("put_object", Key=name, Body=body, **({} if name == PLAIN else encryption))

    parts = [content(size) for size in (5 * MIB, 5 * MIB, 1000)]
    upload = bucket.call("create_multipart_upload", Key="parts", **encryption)["UploadId"]
    uploaded = []
    for number, part in enumerate(parts, 1):
        response = bucket.call("upload_part", Key="parts", UploadId=upload, PartNumber=number, Body=part)
        uploaded.append({"PartNumber": number, "ETag": response["ETag"]})
    bucket.call("complete_multipart_upload", Key="parts", UploadId=upload, MultipartUpload={"Parts": uploaded})
    return objects | {"parts": b"".join(parts)}


def read_objects(bucket: Bucket, objects: dict[str, bytes]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda name: bucket.verify(name, objects[name], encrypted=name != PLAIN), objects))


def search_for_plaintext(weed: Weed, objects: dict[str, bytes]) -> None:
    stored = b"".join(path.read_bytes() for path in weed.data.glob("*.dat"))
    for name, body in objects.items():
        copies = stored.count(body[:64])
        assert copies == int(name == PLAIN), f"{name} has {copies} unencrypted copies on disk"


def diagnose(weed: Weed, bucket: Bucket, objects: dict[str, bytes]) -> None:
    """Checks that `kes diagnose --store` finds the plain object, and can read all others."""
    variables = {**os.environ, "AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    command = [os.environ["KES"], "diagnose", "--json", "--all-objects", "--store", weed.url("s3")]
    report = json.loads(subprocess.run(command, env=variables, stdout=subprocess.PIPE).stdout)

    [found] = report["store"]["buckets"]
    counts = {group["state"]: group["count"] for group in found["objects"]}
    assert (found["name"], counts) == (bucket.name, {"encrypted": len(objects) - 1, "plain": 1}), report
    codes = {finding["code"] for finding in report["findings"]}
    assert codes == {"bucket_without_rule", "plain_objects", "store_coverage", "store_not_minio"}, report


def check(weed: Weed, key: str, kms: dict[str, str]) -> None:
    weed.start(kms)
    bucket = Bucket(weed, "check")
    bucket.call("create_bucket")
    objects = write_objects(bucket, key)
    read_objects(bucket, objects)
    search_for_plaintext(weed, objects)
    weed.start(kms)
    read_objects(Bucket(weed, bucket.name), objects)
    diagnose(weed, bucket, objects)
    print(f"{kms['type']}, {key}: {len(objects) - 1} encrypted objects were read before and after a restart")


def main(program: str, key: str, *settings: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as directory:
        weed = Weed(Path(program), Path(directory))
        try:
            check(weed, key, dict(setting.split("=", 1) for setting in settings))
        except BaseException:
            print(f"End of the log of SeaweedFS:\n{weed.log.read_text(errors='replace')[-4000:]}", file=sys.stderr)
            raise
        finally:
            weed.kill()


if __name__ == "__main__":
    main(*sys.argv[1:])
